//! The default gateways of a container, read with rtnetlink. Unlike `/sys`, that always describes the process's own network
//! namespace.

use std::io;
use std::net::IpAddr;

use netlink_packet_core::{Emitable, NLM_F_DUMP, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::link::{InfoKind, LinkAttribute, LinkFlags, LinkInfo, LinkMessage};
use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteMessage};
use netlink_sys::Socket;

/// The protocol number of rtnetlink.
const NETLINK_ROUTE: i32 = 0;

/// The largest datagram of a dump is 32 KiB.
const BUFFER_BYTES: usize = 64 << 10;

/// Returns the gateways of the default routes, if this process has the network of a container on a bridge: each interface that
/// is up is loopback or one end of a veth pair. With any other interface, as with host networking, a gateway is a router.
pub fn container_gateways() -> io::Result<Vec<IpAddr>> {
    let links = dump(RouteNetlinkMessage::GetLink(LinkMessage::default()))?;
    if links
        .iter()
        .any(|link| matches!(link, RouteNetlinkMessage::NewLink(link) if leads_to_a_network(link)))
    {
        return Ok(Vec::new());
    }
    let routes = dump(RouteNetlinkMessage::GetRoute(RouteMessage::default()))?;
    let defaults = routes.into_iter().filter_map(|route| match route {
        RouteNetlinkMessage::NewRoute(route) if route.header.destination_prefix_length == 0 => {
            Some(route.attributes)
        }
        _ => None,
    });
    let gateways = defaults.flatten().filter_map(|attribute| match attribute {
        RouteAttribute::Gateway(RouteAddress::Inet(address)) => Some(address.into()),
        RouteAttribute::Gateway(RouteAddress::Inet6(address)) => Some(address.into()),
        _ => None,
    });
    Ok(gateways.collect())
}

fn leads_to_a_network(link: &LinkMessage) -> bool {
    let is_veth = link.attributes.iter().any(|attribute| {
        matches!(attribute, LinkAttribute::LinkInfo(info) if info.contains(&LinkInfo::Kind(InfoKind::Veth)))
    });
    link.header.flags.contains(LinkFlags::Up)
        && !link.header.flags.contains(LinkFlags::Loopback)
        && !is_veth
}

/// Returns all objects of the kind that `request` names.
fn dump(request: RouteNetlinkMessage) -> io::Result<Vec<RouteNetlinkMessage>> {
    let mut request = NetlinkMessage::from(request);
    request.header.flags = NLM_F_REQUEST | NLM_F_DUMP;
    let (socket, mut encoded) = (Socket::new(NETLINK_ROUTE)?, Vec::new());
    request.emit(&mut encoded).map_err(io::Error::other)?;
    socket.send(&encoded, 0)?;
    let (mut objects, mut buffer) = (Vec::new(), vec![0; BUFFER_BYTES]);
    loop {
        let len_bytes = socket.recv(&mut buffer[..], 0)?;
        let mut rest = &buffer[..len_bytes];
        while !rest.is_empty() {
            let message = NetlinkMessage::deserialize(rest).map_err(io::Error::other)?;
            rest = rest
                .get((message.header.length as usize).next_multiple_of(4)..)
                .unwrap_or_default();
            match message.payload {
                NetlinkPayload::InnerMessage(object) => objects.push(object),
                NetlinkPayload::Error(error) => return Err(error.to_io()),
                NetlinkPayload::Done(_) => return Ok(objects),
                _ => {}
            }
        }
    }
}
