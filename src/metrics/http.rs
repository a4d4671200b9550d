//! Requests of clients, by route, method and status.

use std::hash::{Hash, Hasher};
use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Registry, Unit};

use super::kinds::{Counter, buckets};

/// Names a finished request. All three come from fixed sets: no client chooses them.
#[derive(Clone, Debug, PartialEq, Eq, EncodeLabelSet)]
struct RequestLabels {
    route: &'static str,
    method: &'static str,
    status: u16,
}

#[derive(Clone, Debug, PartialEq, Eq, EncodeLabelSet)]
struct RouteLabels {
    route: &'static str,
    method: &'static str,
}

// Every request looks both up. Routes are few, so lengths tell them apart well enough, and cost less than the texts.
impl Hash for RequestLabels {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_usize(self.route.len() << 24 | self.method.len() << 16 | self.status as usize);
    }
}

impl Hash for RouteLabels {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_usize(self.route.len() << 8 | self.method.len());
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct LimitLabels {
    limit: &'static str,
}

/// The limits whose refusals are counted; there from the start, so that a rate of them is 0 and not unknown.
const LIMITS: [&str; 8] =
    ["writes", "reads", "admin", "watchers", "backups", "sign_ins", "body_bytes", "rate"];

pub struct Http {
    requests: Family<RequestLabels, Counter>,
    seconds: Family<RouteLabels, Histogram, fn() -> Histogram>,
    rejected: Family<LimitLabels, Counter>,
}

impl Http {
    pub fn new(add: &mut Registry) -> Http {
        let http = Http {
            requests: Family::default(),
            seconds: Family::new_with_constructor(buckets),
            rejected: Family::default(),
        };
        let about = "Requests answered, by route, method and status";
        add.register("http_requests", about, http.requests.clone());
        add.register_with_unit(
            "http_request_duration",
            "From a request's head to the head of its reply, by route and method",
            Unit::Seconds,
            http.seconds.clone(),
        );
        let about = "Requests refused because a limit was reached, by limit";
        add.register("http_rejected", about, http.rejected.clone());
        for limit in LIMITS {
            drop(http.rejected.get_or_create(&LimitLabels { limit }));
        }
        http
    }

    pub fn observe(
        &self,
        route: &'static str,
        method: &'static str,
        status: u16,
        elapsed: Duration,
    ) {
        self.requests.get_or_create(&RequestLabels { route, method, status }).inc();
        self.seconds.get_or_create(&RouteLabels { route, method }).observe(elapsed.as_secs_f64());
    }

    pub fn reject(&self, limit: &'static str) {
        self.rejected.get_or_create(&LimitLabels { limit }).inc();
    }
}
