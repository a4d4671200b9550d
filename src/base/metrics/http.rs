//! Metrics of client requests, by route, method and status.

use std::hash::{Hash, Hasher};
use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Registry, Unit};

use super::Limit;
use super::kinds::{Counter, buckets};

/// The labels of a completed request. All three come from fixed sets that clients cannot extend.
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

// Every request looks up both label sets. There are few routes, so hashing the lengths is enough, and cheaper than
// hashing the strings.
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

pub(crate) struct HttpMetrics {
    requests: Family<RequestLabels, Counter>,
    seconds: Family<RouteLabels, Histogram, fn() -> Histogram>,
    rejected: Family<LimitLabels, Counter>,
}

impl HttpMetrics {
    pub(crate) fn new(registry: &mut Registry) -> HttpMetrics {
        let http = HttpMetrics {
            requests: Family::default(),
            seconds: Family::new_with_constructor(buckets),
            rejected: Family::default(),
        };
        let help = "Completed requests, by route, method and status";
        registry.register("http_requests", help, http.requests.clone());
        registry.register_with_unit(
            "http_request_duration",
            "Time from request headers to response headers, by route and method",
            Unit::Seconds,
            http.seconds.clone(),
        );
        let help = "Requests and connections that a limit refused or held up, by limit";
        registry.register("http_rejected", help, http.rejected.clone());
        // The series exist from the start, so that their rate is 0 rather than absent.
        for limit in Limit::ALL.iter().map(|limit| limit.label()) {
            drop(http.rejected.get_or_create(&LimitLabels { limit }));
        }
        http
    }

    pub(crate) fn observe(
        &self,
        route: &'static str,
        method: &'static str,
        status: u16,
        elapsed: Duration,
    ) {
        self.requests.get_or_create(&RequestLabels { route, method, status }).inc();
        self.seconds.get_or_create(&RouteLabels { route, method }).observe(elapsed.as_secs_f64());
    }

    pub(crate) fn reject(&self, limit: &'static str) {
        self.rejected.get_or_create(&LimitLabels { limit }).inc();
    }
}
