//! Former names and paths of released items.
//!
//! Each module here is named for the path of the module that had these names, and that module re-exports it.

pub mod actors {
    pub use crate::actors::identity_store as place;
}

pub mod actors_identity_store {
    pub use crate::actors::identity_store::IdentityStore as Place;
}

pub mod actors_membership {
    pub use crate::actors::membership::{ForeignPeer as Astray, discovery as founding};
}

pub mod actors_membership_discovery {
    pub use crate::actors::membership::discovery::DiscoveryTargets as Others;
}

pub mod actors_membership_seeds {
    pub use crate::actors::membership::seeds::ClusterMember as MemberOfIt;
}

pub mod actors_messages {
    pub use crate::actors::messages::{
        WatchStream as Tell, internal as inside, request_id_for_log as name_of,
    };
}

pub mod actors_messages_replica {
    pub use crate::actors::messages::replica::OriginHistory as Lives;
}

pub mod actors_node {
    pub use crate::actors::node::Environment as Surroundings;
}

pub mod actors_peer_frame {
    pub use crate::actors::peer::frame::FrameHeader as Announced;
}

pub mod actors_peer_handshake {
    pub use crate::actors::peer::handshake::PeerInfo as Card;
    pub use crate::types::NEWEST_LEVEL as PROTOCOL_VERSION;
}

pub mod actors_peer_listener {
    pub use crate::actors::peer::listener::{
        IDLE_TIMEOUT as SILENCE_LIMIT, PeerServer as Answerer,
    };
}

pub mod actors_peer_net {
    pub use crate::actors::peer::net::NoNetwork as Nowhere;
}

pub mod actors_raft {
    pub use crate::actors::raft::batching::propose;
    pub use crate::actors::raft::members::{
        admin, bootstrap as anew, recover, removal as expulsion,
    };
    pub use crate::actors::raft::monitor as watch;
    pub use crate::actors::raft::replication::{network, peers, transfer};
    pub use crate::actors::raft::timing::{expiry, retention};
}

pub mod actors_raft_actor {
    pub use crate::actors::raft::actor::IdentityStore as Place;
}

pub mod actors_raft_batching {
    pub use crate::actors::raft::batching::window as pace;
}

pub mod actors_raft_batching_propose {
    pub use crate::actors::raft::batching::propose::{
        BatchSequence as Turns, RaftHandle as Running,
    };
}

pub mod actors_raft_members {
    pub use crate::actors::raft::members::{bootstrap as founding, not_ready as hindrance};
}

pub mod actors_raft_members_admin {
    pub use crate::actors::raft::leadership::step_aside;
}

pub mod actors_raft_members_bootstrap {
    pub use crate::actors::raft::members::bootstrap::BootstrapCluster as Found;
}

pub mod actors_raft_members_level {
    pub use crate::actors::raft::members::level::run as follow;
}

pub mod actors_raft_members_not_ready {
    pub use crate::actors::raft::members::not_ready::NotReadyReason as Hindrance;
}

pub mod actors_raft_members_removal {
    pub use crate::actors::raft::members::removal::{
        NoteLogRegression as NoteWayBack, log_status as tell,
    };
}

pub mod actors_raft_monitor {
    pub use crate::actors::raft::monitor::run as follow;
}

pub mod actors_raft_read {
    pub use crate::actors::raft::read::rounds::{Round, Rounds};
}

pub mod actors_raft_read_quorum {
    pub use crate::actors::raft::read::quorum::handle_term_query as tell_term;
}

pub mod actors_raft_replication {
    pub use crate::actors::raft::replication::reachability as reach;
}

pub mod actors_raft_replication_pipeline {
    pub use crate::actors::raft::replication::pipeline::EMPTY_REQUEST_DELAY as PATIENCE;
}

pub mod actors_raft_replication_reachability {
    pub use crate::actors::raft::replication::reachability::Reachability as Reach;
}

pub mod actors_raft_replication_transfer {
    pub use crate::actors::raft::replication::transfer::receive_chunk as piece;
}

pub mod actors_raft_serve {
    pub use crate::actors::raft::serve::PeerService as Desk;
}

pub mod actors_raft_timing {
    pub use crate::actors::raft::timing::clock_sync as clocks;
}

pub mod actors_raft_timing_clock_sync {
    pub use crate::actors::raft::timing::clock_sync::run as follow;
}

pub mod actors_raft_timing_expiry {
    pub use crate::actors::raft::timing::expiry::run as follow;
}

pub mod actors_raft_timing_retention {
    pub use crate::actors::raft::timing::retention::run as follow;
}

pub mod actors_raft_types {
    pub use crate::actors::raft::types::EncodedBatch as Sealed;
}

pub mod actors_replica {
    pub use crate::actors::replica::transport as courier;
}

pub mod actors_replica_transport {
    pub use crate::actors::replica::transport::ReplicaTransport as Courier;
}

pub mod actors_replica_wire {
    pub use crate::actors::replica::wire::{
        MessageHeader as Head, SyncReply as Answer, SyncReplyBody as Told, SyncRequest as Question,
        SyncRequestBody as Ask,
    };
}

pub mod actors_space {
    pub use crate::actors::space::SpaceState as Room;
}

pub mod actors_storage {
    pub use crate::actors::storage::ClockOffset as Ahead;
}

pub mod env {
    pub use crate::env::Random as Chance;
}

pub mod etcd {
    pub use crate::etcd::coalescing as gathered;
}

pub mod etcd_coalescing {
    pub use crate::etcd::coalescing::CoalescingWriter as Gathered;
}

pub mod frontend {
    pub use crate::frontend::Permissions as May;
}

pub mod frontend_tls {
    pub use crate::frontend::tls::ClientVerifier as JudgeClient;
}

pub mod metrics {
    pub use crate::metrics::kinds::{
        Counter as Count, Gauge as Level, Histogram as Timing, InFlight as Held,
    };
}

pub mod os {
    pub use crate::os::{OsRandom as OsChance, manpages as pages, replica_transport as courier};
}

pub mod os_replica_transport {
    pub use crate::os::replica_transport::HttpTransport as HttpCourier;
}

pub mod shell_tokens {
    pub use crate::shell::tokens::{load as kept, save as keep};
}

pub mod root {
    pub mod plants {
        #[cfg(feature = "planted-bugs")]
        pub use crate::planted_bugs::plant;
        pub use crate::planted_bugs::{PlantedBug as Plant, planted};
    }
}
