//! Optional features of S3, which some providers reject: checksum headers, bulk deletes and `start-after`.
//!
//! A rejected request is repeated in its other form, and the form that worked is tried first from then on. Providers do not
//! agree on the status for an unsupported feature, so any rejection counts.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use conure_node::actors::backup::LocationError;

/// The record of whether a provider supports one feature.
#[derive(Clone)]
pub(crate) struct Feature {
    name: &'static str,
    is_used: Arc<AtomicBool>,
}

impl Feature {
    pub(crate) fn new(name: &'static str) -> Feature {
        Feature { name, is_used: Arc::new(AtomicBool::new(true)) }
    }

    /// Sends a request, whose argument says whether to use the feature. If both forms fail, returns the first error.
    pub(crate) async fn send<T, F: Future<Output = Result<T, LocationError>>>(
        self,
        request: impl Fn(bool) -> F,
    ) -> Result<T, LocationError> {
        let is_used = self.is_used.load(Ordering::Relaxed);
        let rejection = match request(is_used).await {
            Err(LocationError::Permanent(reason)) => reason,
            result => return result,
        };
        let Ok(result) = request(!is_used).await else {
            return Err(LocationError::Permanent(rejection));
        };
        if self.is_used.swap(!is_used, Ordering::Relaxed) && is_used {
            log::info!(
                "the backup continues without {}, after a rejection: {rejection}",
                self.name
            );
        }
        Ok(result)
    }
}
