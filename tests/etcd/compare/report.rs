//! The report of a difference, with the earlier writes that touched its keys.

use std::collections::VecDeque;
use std::fmt::{Debug, Write};
use std::iter::{repeat, zip};

use conuredb::etcd::proto::WatchResponse;

use super::differences::is_accepted_difference;
use super::request::{Reply, Request};

/// The number of writes that are remembered, and the number that a report shows.
const MAX_RECORDED_WRITES: usize = 2_000;
const MAX_REPORTED_WRITES: usize = 12;

#[derive(Default)]
pub struct Reporter {
    requests: u64,
    /// The most recent successful writes, with their request numbers.
    writes: VecDeque<(u64, Request)>,
}

impl Reporter {
    /// Records a request and both replies. Returns a report if the replies differ unexpectedly.
    pub fn add(&mut self, request: Request, (etcd, other): (Reply, Reply)) -> Result<(), String> {
        self.requests += 1;
        if etcd != other && !is_accepted_difference(&request, &etcd, &other) {
            return Err(self.format_report(&request, &etcd, &other));
        }
        if !request.is_read() && etcd.is_ok() {
            self.writes.push_back((self.requests, request));
            if self.writes.len() > MAX_RECORDED_WRITES {
                self.writes.pop_front();
            }
        }
        Ok(())
    }

    fn format_report(&self, request: &Request, etcd: &Reply, other: &Reply) -> String {
        let mut report = "the replies differ\n".to_owned();
        let overlapping = self
            .writes
            .iter()
            .rev()
            .filter(|(_, write)| write.overlaps(request))
            .take(MAX_REPORTED_WRITES);
        for (number, write) in Vec::from_iter(overlapping).into_iter().rev() {
            let _ = writeln!(report, "{number}: {}", format_compact(write));
        }
        let number = self.requests;
        let _ =
            writeln!(report, "{number}: {}\n{}", format_compact(request), format_pair(etcd, other));
        report
    }

    /// Compares two watches. The error shows where they differ, and the preceding writes.
    pub fn compare_watches(
        &self,
        etcd: &WatchResponse,
        other: &WatchResponse,
    ) -> Result<(), String> {
        if etcd == other {
            return Ok(());
        }
        let mut report = "the watches differ\n".to_owned();
        for (number, write) in self.writes.iter().rev().take(MAX_REPORTED_WRITES).rev() {
            let _ = writeln!(report, "{number}: {}", format_compact(write));
        }
        let pairs = etcd.events.iter().map(Some).chain(repeat(None));
        let pairs = zip(pairs, other.events.iter().map(Some).chain(repeat(None)));
        let longest = etcd.events.len().max(other.events.len());
        match pairs.take(longest).find(|(etcd, other)| etcd != other) {
            Some((etcd, other)) => report += &format_pair(&etcd, &other),
            None => report += &format_pair(etcd, other),
        }
        Err(report)
    }
}

fn format_pair(etcd: &impl Debug, other: &impl Debug) -> String {
    format!("  etcd:  {}\n  other: {}", format_compact(etcd), format_compact(other))
}

/// Formats a message on one line, omitting unset fields.
fn format_compact(message: &impl Debug) -> String {
    const UNSET: [&str; 6] = [": 0,", ": false,", ": b\"\",", ": None,", ": [],", ": \"\","];
    let text = format!("{message:#?}");
    let lines = text.lines().filter(|line| !UNSET.iter().any(|unset| line.ends_with(unset)));
    lines.map(str::trim).collect::<Vec<_>>().join(" ")
}
