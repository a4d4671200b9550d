//! Address parsing: `host:port`, and the base URL of a node's HTTP API.
//!
//! Host names are kept as text and never resolved here. In a container, a peer's name may become resolvable only after
//! this process has started, and its IP address may change. Each connection resolves the name again.

use std::fmt;
use std::str::FromStr;

const HTTPS: &str = "https://";

/// `host:port`. An empty host, as in `:8081`, means every interface of the machine.
///
/// # Examples
///
/// ```
/// use conure_client::addr::HostPort;
///
/// let addr: HostPort = "[::1]:7001".parse()?;
/// assert_eq!((addr.host.as_str(), addr.port), ("::1", 7001));
/// assert!(addr.is_loopback());
/// # Ok::<(), conure_client::addr::AddrError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HostPort {
    /// A DNS name or an IP address. IPv6 addresses are stored without brackets.
    pub host: String,
    /// The TCP port. Parsing rejects 0.
    pub port: u16,
}

/// An error from parsing an address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddrError {
    /// The address has no port.
    #[error("missing port")]
    NoPort,
    /// The port is not a number from 1 to 65535.
    #[error("invalid port {0:?}: expected a number from 1 to 65535")]
    BadPort(String),
    /// The host is neither a valid name nor an IP address.
    #[error("invalid host name or IP address {0:?} ({remedy})", remedy = host_remedy(.0))]
    BadHost(String),
    /// An HTTP address has no host.
    #[error("missing host")]
    NoHost,
    /// The scheme is neither `http` nor `https`.
    #[error("unsupported scheme {0:?}: expected http or https")]
    BadScheme(String),
    /// An HTTP address has a path, query or fragment.
    #[error("unexpected {0:?} after the port")]
    Trailing(String),
}

fn host_remedy(host: &str) -> &'static str {
    if host.contains('@') {
        "an address holds no credentials; give them separately"
    } else {
        "enclose an IPv6 address in [brackets]"
    }
}

/// Masks the user and password of an address, so that a message can quote it.
///
/// # Examples
///
/// ```
/// assert_eq!(conure_client::addr::mask_credentials("https://ada:secret@db:8443"), "https://***@db:8443");
/// ```
pub fn mask_credentials(address: &str) -> String {
    let Some((before, host)) = address.rsplit_once('@') else { return address.to_owned() };
    let scheme = before.find("://").map_or("", |at| &before[..at + "://".len()]);
    format!("{scheme}***@{host}")
}

/// Refuses an address with credentials, before another error can quote a part of them.
pub(crate) fn refuse_credentials(address: &str) -> Result<(), AddrError> {
    if address.contains('@') { Err(AddrError::BadHost(mask_credentials(address))) } else { Ok(()) }
}

impl HostPort {
    /// Parses an address to listen on, in which port 0 lets the system choose.
    #[doc(hidden)]
    pub fn parse_listener(text: &str) -> Result<HostPort, AddrError> {
        match text.strip_suffix(":0") {
            Some(host) => Ok(HostPort { port: 0, ..format!("{host}:1").parse()? }),
            None => text.parse(),
        }
    }

    /// Returns whether the host is a wildcard (all interfaces), which another machine cannot connect to.
    pub fn is_wildcard(&self) -> bool {
        matches!(self.host.as_str(), "" | "0.0.0.0" | "::")
    }

    /// Returns whether the host is `localhost` or a loopback address.
    pub fn is_loopback(&self) -> bool {
        let ip = self.host.parse::<std::net::IpAddr>();
        self.host == "localhost" || ip.is_ok_and(|ip| ip.to_canonical().is_loopback())
    }

    /// Returns the addresses to bind, in order of preference. The caller uses the first that succeeds.
    ///
    /// An empty host means both IP families: on Linux `[::]` also accepts IPv4 connections, but binding it fails if
    /// IPv6 is disabled.
    pub fn listen_on(&self) -> Vec<String> {
        match self.host.as_str() {
            "" => vec![format!("[::]:{}", self.port), format!("0.0.0.0:{}", self.port)],
            _ => vec![self.to_string()],
        }
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(f, "[{}]:{}", self.host, self.port),
            false => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

impl FromStr for HostPort {
    type Err = AddrError;

    fn from_str(text: &str) -> Result<HostPort, AddrError> {
        refuse_credentials(text)?;
        let (host, port) = match text.strip_prefix('[') {
            Some(rest) => {
                let (inner, port) =
                    rest.split_once(']').ok_or_else(|| AddrError::BadHost(text.to_owned()))?;
                inner
                    .parse::<std::net::Ipv6Addr>()
                    .map_err(|_| AddrError::BadHost(inner.to_owned()))?;
                (inner, port.strip_prefix(':').ok_or(AddrError::NoPort)?)
            }
            None => text.rsplit_once(':').ok_or(AddrError::NoPort)?,
        };
        let name_byte = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
        if !text.starts_with('[') && !host.bytes().all(name_byte) {
            return Err(AddrError::BadHost(host.to_owned()));
        }
        // Nothing can connect to port 0. The digits are checked separately because `u16::from_str` accepts "+1".
        match port.parse::<u16>() {
            Ok(number) if number > 0 && port.bytes().all(|byte| byte.is_ascii_digit()) => {
                Ok(HostPort { host: host.to_owned(), port: number })
            }
            _ => Err(AddrError::BadPort(port.to_owned())),
        }
    }
}

/// The address of a node's HTTP API: `http://host:port`, `https://host:port`, or `host:port` for plain HTTP.
///
/// # Examples
///
/// ```
/// use conure_client::addr::HttpAddr;
///
/// let addr: HttpAddr = "node1:8081".parse()?;
/// assert_eq!(addr.to_string(), "http://node1:8081");
/// # Ok::<(), conure_client::addr::AddrError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HttpAddr {
    /// Whether the scheme is `https`.
    pub is_https: bool,
    /// The host and port.
    pub at: HostPort,
}

impl HttpAddr {
    /// Returns whether `url` has the `https` scheme.
    pub fn is_https(url: &str) -> bool {
        url.trim_start().get(..HTTPS.len()).is_some_and(|scheme| scheme.eq_ignore_ascii_case(HTTPS))
    }
}

impl fmt::Display for HttpAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", if self.is_https { HTTPS } else { "http://" }, self.at)
    }
}

impl FromStr for HttpAddr {
    type Err = AddrError;

    fn from_str(text: &str) -> Result<HttpAddr, AddrError> {
        refuse_credentials(text)?;
        let is_https = HttpAddr::is_https(text);
        let rest = match text.split_once("://") {
            Some((scheme, rest)) if is_https || scheme.eq_ignore_ascii_case("http") => rest,
            Some((scheme, _)) => return Err(AddrError::BadScheme(scheme.to_owned())),
            None => text,
        };
        let rest = rest.trim_suffix('/');
        if let Some(slash) = rest.find(['/', '?', '#']) {
            return Err(AddrError::Trailing(rest[slash..].to_owned()));
        }
        let at: HostPort = rest.parse()?;
        match at.host.is_empty() {
            true => Err(AddrError::NoHost),
            false => Ok(HttpAddr { is_https, at }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_round_trip_through_display() {
        for text in ["127.0.0.1:7001", "node-1.example:1", ":8081", "[::1]:65535", "conure_1:80"] {
            assert_eq!(text.parse::<HostPort>().map(|addr| addr.to_string()), Ok(text.to_owned()));
        }
    }

    #[test]
    fn wildcard_addresses_are_detected() {
        for text in [":1", "0.0.0.0:1", "[::]:1"] {
            assert!(text.parse::<HostPort>().unwrap().is_wildcard(), "{text}");
        }
        assert!(!"localhost:1".parse::<HostPort>().unwrap().is_wildcard());
    }

    #[test]
    fn invalid_address_reports_the_reason() {
        let parse_error = |text: &str| text.parse::<HostPort>().unwrap_err();
        assert_eq!(parse_error("node1"), AddrError::NoPort);
        assert_eq!(parse_error("[::1]"), AddrError::NoPort);
        for port in ["", "0", "65536", "+1", "http"] {
            assert_eq!(parse_error(&format!("node1:{port}")), AddrError::BadPort(port.to_owned()));
        }
        assert_eq!(parse_error("::1:7001"), AddrError::BadHost("::1".to_owned()));
        assert_eq!(parse_error("a b:7001"), AddrError::BadHost("a b".to_owned()));
        assert_eq!(parse_error("[node1]:7001"), AddrError::BadHost("node1".to_owned()));
    }

    #[test]
    fn http_address_accepts_url_or_host_and_port() {
        let normalize = |text: &str| text.parse::<HttpAddr>().map(|addr| addr.to_string());
        assert_eq!(normalize("node1:8081"), Ok("http://node1:8081".to_owned()));
        assert_eq!(normalize("HTTP://[::1]:8081/"), Ok("http://[::1]:8081".to_owned()));
        assert_eq!(normalize("HTTPS://node1:8443/"), Ok("https://node1:8443".to_owned()));
        assert_eq!(normalize("ftp://node1:8081"), Err(AddrError::BadScheme("ftp".to_owned())));
        assert_eq!(normalize("http://node1:8081/kv"), Err(AddrError::Trailing("/kv".to_owned())));
        assert_eq!(normalize("http://node1"), Err(AddrError::NoPort));
        assert_eq!(normalize(":8081"), Err(AddrError::NoHost));
    }
}
