//! The commands `health`, `doctor`, `status` and `members`.

use std::time::Duration;

use futures_util::future::join_all;
use serde_json::Value;

use super::exit::Failure;
use super::output::{Output, for_terminal_or_script};
use super::run::{Mode, Session};
use super::top::{reason_for_listing, serves_only_keys};
use super::{json, membership, print};
use crate::client::{
    Client, ClientError, ClusterHealth, Member, Members, RunningTask, Severity, Verdict,
};

/// The timeout for each member's response when all members are asked.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(1);

/// The time that a server may need for its verdict if a member hangs.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(4);

pub(super) const NO_REPORT: &str = "State unknown: the server has no health report. Select a node's HTTP API or its etcd port with --server. A server before release 0.8 needs its own conuresh.";

impl Session {
    /// Fails unless the current server is ready. With `live`, only checks that the server is running.
    pub(super) async fn health(&self, live: bool) -> Result<(), Failure> {
        // The health endpoints need no authentication. Send no credentials, so that an expired token cannot make them
        // fail.
        let client = self.client.clone().without_credentials();
        if live {
            client.live().await?;
            return self.print_message("OK");
        }
        let ready = client.ready().await?;
        if ready.ready { self.print_message("OK") } else { Err(Failure::Extra(ready.reasons)) }
    }

    pub(super) async fn doctor(&self) -> Result<(), Failure> {
        let mut health = fetch_patiently(&self.client).await?.unwrap_or_else(|| {
            let mut unknown = ClusterHealth::default();
            unknown.summary = NO_REPORT.into();
            unknown
        });
        if health.verdict == Verdict::Unknown {
            health = self.verdict_of_other_servers().await.unwrap_or(health);
        }
        self.print_result(|| describe(&health), || serde_json::json!(health))?;
        let code = match health.verdict {
            Verdict::Healthy => return Ok(()),
            Verdict::Degraded => 8,
            Verdict::Unavailable => 9,
            _ => 10,
        };
        match self.mode {
            Mode::Interactive => Ok(()),
            Mode::OneShot | Mode::Pipe => Err(Failure::Program { code }),
        }
    }

    async fn verdict_of_other_servers(&self) -> Option<ClusterHealth> {
        let mut others = self.client.servers();
        others.retain(|server| *server != self.client.current_server());
        let asked =
            others.iter().map(|server| self.client.cluster_health_of(server, VERDICT_TIMEOUT));
        join_all(asked).await.into_iter().flatten().find(|it| it.verdict != Verdict::Unknown)
    }

    pub(super) async fn status(&self) -> Result<(), Failure> {
        let status = self.client.status().await?;
        let storage = self.client.storage_status().await?;
        let (full_members, compression) = (storage.full_members, storage.compression);
        let health = self.optional_health().await;
        self.print_result(
            || {
                print::status(&status)
                    + &print::compression(compression.as_ref())
                    + &print::state(print::state_of(&status.node_id, health.as_ref()))
                    + &print::full_disks(&full_members)
                    + &rows(health.as_ref())
            },
            || {
                let document =
                    json::with_compression(serde_json::json!(status), compression.as_ref());
                with_health(json::with_full_members(document, &full_members), health.as_ref())
            },
        )
    }

    pub(super) async fn members(&self) -> Result<(), Failure> {
        let members = membership::list(&self.client).await?;
        let (health, full_members) =
            tokio::join!(self.optional_health(), self.client.full_members());
        let full_members = full_members.unwrap_or_default();
        let errors = match &health {
            Some(health) => members.servers.iter().map(|it| absence(health, &it.id)).collect(),
            None => self.probe_members(&members).await,
        };
        let note = |(member, error): (&Member, &Option<String>)| {
            let mut notes = Vec::from_iter(print::state_of(&member.id, health.as_ref()));
            notes.extend(error.clone());
            notes.extend(full_members.contains(&member.id).then(|| print::DISK_FULL.to_owned()));
            let problems =
                health.iter().filter(|_| error.is_none()).flat_map(|it| it.problems_of(&member.id));
            for problem in problems.filter(|problem| problem.severity != Severity::Notice) {
                let note = problem.code.trim_start_matches("member_").replace('_', " ");
                notes.extend(Some(note).filter(|note| !notes.contains(note)));
            }
            (!notes.is_empty()).then(|| notes.join(", "))
        };
        let notes: Vec<_> = members.servers.iter().zip(&errors).map(note).collect();
        self.print_with_health(
            print::members(&members, &notes),
            json::with_full_members(json::members(&members, &errors), &full_members),
            health.as_ref(),
        )
    }

    /// Returns the health for a command that has a result without it.
    async fn optional_health(&self) -> Option<ClusterHealth> {
        let warn = |error: &ClientError| {
            print::note(&format!("the health of the cluster is unknown: {error}"))
        };
        fetch(&self.client).await.inspect_err(warn).ok()?
    }

    /// Prints a table of members, and the health below it. Scripts count the lines of plain output, so there the health
    /// goes to standard error, and only if there is a problem.
    pub(super) fn print_with_health(
        &self,
        mut table: String,
        document: Value,
        health: Option<&ClusterHealth>,
    ) -> Result<(), Failure> {
        if self.output == Output::Table && health.is_some() {
            table += &format!("\n{}", rows(health));
        }
        self.print_result(|| table, || with_health(document, health))?;
        if self.output == Output::Plain && health.is_some_and(|it| it.verdict != Verdict::Healthy) {
            print::note(rows(health).trim_end());
        }
        Ok(())
    }

    /// Asks each member, for a user who may not read the health report. Returns for each why it does not respond, or
    /// `None` if it responds or has no HTTP address.
    async fn probe_members(&self, members: &Members) -> Vec<Option<String>> {
        join_all(members.servers.iter().map(async |member| {
            let server = Some(member.http_address.as_str()).filter(|server| !server.is_empty())?;
            let error = self.client.status_of(server, MEMBER_TIMEOUT).await.err()?;
            // These errors are responses too, so the node counts as reachable.
            let has_responded = error.is_code("forbidden") || serves_only_keys(&error);
            (!has_responded).then(|| reason_for_listing(&error))
        }))
        .await
    }
}

/// Returns the health of the cluster, or `None` if the server is a port that does not report it.
pub(super) async fn fetch(client: &Client) -> Result<Option<ClusterHealth>, ClientError> {
    if_reported(client.cluster_health().await)
}

fn if_reported(
    result: Result<ClusterHealth, ClientError>,
) -> Result<Option<ClusterHealth>, ClientError> {
    match result {
        Err(error) if error.problem().is_some_and(|problem| problem.status == 404) => Ok(None),
        // A proxy may answer unknown paths with another document.
        result => Ok(Some(result?).filter(|health| !health.summary.is_empty())),
    }
}

/// Like [`fetch`], but allows for a hung member even if the client's timeout is too short for that.
pub(super) async fn fetch_patiently(client: &Client) -> Result<Option<ClusterHealth>, ClientError> {
    if client.timeout() < VERDICT_TIMEOUT
        && let Ok(health) =
            client.cluster_health_of(&client.current_server(), VERDICT_TIMEOUT).await
        && !health.summary.is_empty()
    {
        return Ok(Some(health));
    }
    fetch(client).await
}

/// Like [`fetch_patiently`], with all checks of a restart.
pub(super) async fn fetch_before_restart(
    client: &Client,
) -> Result<Option<ClusterHealth>, ClientError> {
    if_reported(client.health_before_restart(client.timeout().max(VERDICT_TIMEOUT)).await)
}

/// Formats the summary and the problems that are more than notices, as rows of `status`.
pub(super) fn rows(health: Option<&ClusterHealth>) -> String {
    let Some(health) = health else { return String::new() };
    let problems = health.problems.iter().filter(|problem| problem.severity != Severity::Notice);
    let rows =
        [("health", &health.summary)].into_iter().chain(problems.map(|it| ("problem", &it.detail)));
    rows.map(|(name, text)| format!("{name:<13}  {}\n", print::sanitize(text))).collect()
}

fn describe(health: &ClusterHealth) -> String {
    let mut text = format!("{}\n", health.summary);
    for problem in &health.problems {
        let severity = format!("{:?}", problem.severity).to_lowercase();
        text +=
            &format!("\n{severity} [{}] {}\n  {}\n", problem.code, problem.detail, problem.remedy);
    }
    let tasks = health
        .members
        .iter()
        .flat_map(|member| member.tasks.iter().map(|task| describe_task(&member.id, task)));
    let tasks = String::from_iter(tasks);
    if !tasks.is_empty() {
        text += &format!("\n{tasks}");
    }
    print::sanitize(&text)
}

fn describe_task(member: &str, task: &RunningTask) -> String {
    let left = task.seconds_left.map_or(String::new(), |seconds| match seconds {
        0..120 => format!(", about {seconds} s left"),
        120..7_200 => format!(", about {} min left", seconds.div_ceil(60)),
        _ => format!(", about {} h left", seconds.div_ceil(3_600)),
    });
    format!("running [{}] on {member}: {}% done{left}\n", task.kind, task.percent)
}

fn with_health(mut document: Value, health: Option<&ClusterHealth>) -> Value {
    if let Some(health) = health {
        document["health"] = serde_json::json!(health);
    }
    document
}

/// Returns why a member did not respond, in the words that scripts rely on.
fn absence(health: &ClusterHealth, name: &str) -> Option<String> {
    health.problems_of(name).find_map(|problem| match problem.code.as_str() {
        "member_down" => Some("not reachable".to_owned()),
        "member_unreachable" | "member_empty" => {
            Some(for_terminal_or_script("no response", "no answer").to_owned())
        }
        _ => None,
    })
}
