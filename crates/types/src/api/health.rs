//! The health of a cluster, as one of its nodes judges it.

mod restarts;

use serde::{Deserialize, Serialize};

pub use self::restarts::UnsafeRestart;

/// The response of `GET /cluster/health`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ClusterHealth {
    /// The name of the node that asked the members.
    pub node_id: String,
    /// The state of the cluster in one word.
    pub verdict: Verdict,
    /// One sentence for display: a headline, a colon and the reason.
    pub summary: String,
    /// The number of further members that may fail before puts do. `None` if the verdict is unknown.
    pub failures_tolerated: Option<u64>,
    /// The problems, the most severe first.
    pub problems: Vec<HealthProblem>,
    /// The members, sorted by name.
    pub members: Vec<MemberHealth>,
}

/// The state of a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Verdict {
    /// Puts succeed, and no problem is more than a notice.
    Healthy = 0,
    /// Puts succeed, but a problem needs attention.
    Degraded = 1,
    /// Puts fail.
    Unavailable = 2,
    /// The node cannot tell whether puts succeed.
    #[default]
    #[serde(other)]
    Unknown = 3,
}

/// A problem and its remedy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct HealthProblem {
    /// A stable identifier, such as `member_down`.
    pub code: String,
    /// The effect on the verdict.
    pub severity: Severity,
    /// The name of the member, or `None` for a problem of the whole cluster.
    pub member: Option<String>,
    /// The problem, for display.
    pub detail: String,
    /// The next step for an operator, for display.
    pub remedy: String,
}

/// The severity of a problem. The most severe sorts first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Severity {
    /// It makes puts fail.
    Critical,
    /// It degrades the cluster.
    Warning,
    /// It does not affect the verdict.
    #[default]
    #[serde(other)]
    Notice,
}

/// The part that a member can play now.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct MemberHealth {
    /// The member's name.
    pub id: String,
    /// Whether it counts towards the quorum.
    pub voter: bool,
    /// Whether it responded.
    pub reachable: bool,
    /// Whether it can store the next entry. `None` if its release is too old to tell.
    pub in_service: Option<bool>,
    /// Whether it is in service, has space and has sound storage, so that it counts after a failure. `None` if that is
    /// not known.
    pub dependable: Option<bool>,
    /// The running voters to which it cannot open a connection, or deliver a vote in time.
    pub cannot_reach: Vec<String>,
    /// Its long background work.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tasks: Vec<RunningTask>,
    /// The state of a KVS node that has responded: `serving`, `waiting` or `removed`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// The members and seeds for which such a node is waiting.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub waiting_for: Vec<String>,
}

/// The progress of long background work on a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RunningTask {
    /// A stable identifier, such as `scrub`.
    pub kind: String,
    /// The part that is done, from 0 to 99.
    pub percent: u8,
    /// The time that it still needs at its pace so far, if that can be estimated.
    pub seconds_left: Option<u64>,
}

impl RunningTask {
    /// Creates a task of this kind.
    pub fn new(kind: &str, percent: u8, seconds_left: Option<u64>) -> RunningTask {
        RunningTask { kind: kind.into(), percent, seconds_left }
    }
}

impl ClusterHealth {
    /// Returns the problems of the member `name`.
    pub fn problems_of<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a HealthProblem> {
        self.problems.iter().filter(move |problem| problem.member.as_deref() == Some(name))
    }
}

impl HealthProblem {
    /// Creates a problem that names no member.
    pub fn new(code: &str, severity: Severity, detail: String, remedy: &str) -> HealthProblem {
        HealthProblem { code: code.into(), severity, member: None, detail, remedy: remedy.into() }
    }
}

impl MemberHealth {
    /// Creates the health of a member of which nothing else is known yet.
    pub fn new(id: String, voter: bool, reachable: bool, in_service: Option<bool>) -> MemberHealth {
        MemberHealth { id, voter, reachable, in_service, ..MemberHealth::default() }
    }
}
