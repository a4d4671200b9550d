//! Metrics of gRPC calls, with the names and labels of Go's gRPC servers.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};

use super::kinds::{Counter, Histogram, buckets, encode_family};

/// The names of gRPC's status codes, by number.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];
const CANCELED: usize = 1;

/// The directions in which a method streams messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MethodKind {
    Unary,
    ServerStream,
    BidiStream,
}

/// The metrics of a server's fixed list of methods.
#[derive(Clone, Debug)]
pub struct GrpcMetrics {
    methods: Vec<Arc<Method>>,
    pub sent_bytes: Counter,
    pub received_bytes: Counter,
}

#[derive(Debug)]
struct Method {
    /// `/SERVICE/METHOD`.
    path: &'static str,
    kind: MethodKind,
    started: Counter,
    handled: [Counter; CODES.len()],
    latency: Histogram,
}

/// A call in progress. If it is dropped unfinished, its client has cancelled it.
pub struct GrpcCall {
    method: Arc<Method>,
    is_finished: AtomicBool,
}

impl GrpcMetrics {
    pub fn new(methods: impl Iterator<Item = (&'static str, MethodKind)>) -> GrpcMetrics {
        let method = |(path, kind)| {
            let (started, handled) = Default::default();
            Arc::new(Method { path, kind, started, handled, latency: Histogram(buckets()) })
        };
        let (sent_bytes, received_bytes) = Default::default();
        GrpcMetrics { methods: methods.map(method).collect(), sent_bytes, received_bytes }
    }

    /// Counts the start of a call, if `path` is one of the methods.
    pub fn start(&self, path: &str) -> Option<GrpcCall> {
        let method = self.methods.iter().find(|method| method.path == path)?.clone();
        method.started.inc();
        Some(GrpcCall { method, is_finished: AtomicBool::new(false) })
    }
}

impl GrpcCall {
    /// Records that the response has begun, with `error` as its status code if it is a failure. A stream that has not
    /// failed continues.
    pub fn respond(&self, error: Option<usize>, elapsed: Duration) {
        let is_unary = self.method.kind == MethodKind::Unary;
        if is_unary {
            self.method.latency.observe(elapsed);
        }
        if is_unary || error.is_some() {
            self.finish(error.unwrap_or(0));
        }
    }

    /// Counts the end of the call with this status code. Only the first end counts.
    pub fn finish(&self, code: usize) {
        if !self.is_finished.swap(true, Ordering::Relaxed) {
            self.method.handled[code].inc();
        }
    }
}

impl Drop for GrpcCall {
    fn drop(&mut self) {
        self.finish(CANCELED);
    }
}

impl Method {
    fn labels(&self, code: Option<&'static str>) -> Vec<(&'static str, &'static str)> {
        let (service, method) = self.path[1..].split_once('/').unwrap_or_default();
        let kind = match self.kind {
            MethodKind::Unary => "unary",
            MethodKind::ServerStream => "server_stream",
            MethodKind::BidiStream => "bidi_stream",
        };
        let common = [("grpc_method", method), ("grpc_service", service), ("grpc_type", kind)];
        code.map(|code| ("grpc_code", code)).into_iter().chain(common).collect()
    }

    fn is_used(&self) -> bool {
        self.started.get() > 0
    }
}

impl Collector for GrpcMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (encoder, methods) = (&mut encoder, || self.methods.iter());
        let started = methods().map(|method| (method.labels(None), &method.started));
        encode_family(encoder, "grpc_server_started", "Calls started", started)?;
        // A method in use has a series for every code, so that a rate includes its first failure.
        let handled = methods().flat_map(|method| {
            let codes = CODES.into_iter().take(if method.is_used() { CODES.len() } else { 1 });
            codes.map(|code| method.labels(Some(code))).zip(&method.handled)
        });
        encode_family(encoder, "grpc_server_handled", "Calls completed, by status", handled)?;
        let timed = methods().filter(|method| method.kind == MethodKind::Unary && method.is_used());
        let timed = timed.map(|method| (method.labels(None), &method.latency.0));
        encode_family(encoder, "grpc_server_handling_seconds", "Time to handle a call", timed)?;
        for (name, help, bytes) in [
            ("etcd_network_client_grpc_sent_bytes", "Bytes of responses", &self.sent_bytes),
            ("etcd_network_client_grpc_received_bytes", "Bytes of requests", &self.received_bytes),
        ] {
            bytes.encode(encoder.encode_descriptor(name, help, None, bytes.metric_type())?)?;
        }
        Ok(())
    }
}
