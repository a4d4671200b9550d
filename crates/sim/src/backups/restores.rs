//! Restores from a copy of the location.

use std::sync::Arc;

use conure_node::actors::backup::{Archive, ArchiveError, Catalog};
use conure_node::actors::messages::archive::Target;
use conure_storage::storage::disk::{Disk, MemDisk};
use conure_storage::storage::encryption::Keyring;
use conure_storage::storage::kv::KvSnapshot;
use conure_storage::storage::kv::model::State;
use conuredb::types::{Key, KeyRange, Revision};

use super::bucket::Bucket;
use crate::environment::options;
use crate::reference::Reference;

/// The states that may be restored.
pub enum Truth {
    Model(Reference),
    /// The final state of each copy of the cluster, with its history.
    Stores(Vec<KvSnapshot>),
}

/// The location at one moment.
pub struct Restores {
    pub archive: Archive,
    pub catalog: Catalog,
    truth: Truth,
}

impl Restores {
    pub async fn new(bucket: &Bucket, keys: Keyring, truth: Truth) -> Result<Restores, String> {
        let archive = Archive { location: Arc::new(bucket.copy()), keys };
        Ok(Restores {
            catalog: archive.catalog().await.map_err(|error| error.to_string())?,
            archive,
            truth,
        })
    }

    /// Restores a target, checks its records, and returns its revision.
    pub async fn check(&self, target: Target, timeline: Option<&str>) -> Result<Revision, String> {
        self.attempt(target, timeline)
            .await?
            .map_err(|error| format!("cannot restore {target}: {error}"))
    }

    /// Like `check`, but only a wrong state is a violation.
    pub async fn attempt(
        &self,
        target: Target,
        timeline: Option<&str>,
    ) -> Result<Result<Revision, ArchiveError>, String> {
        let (disk, store): (Arc<dyn Disk>, _) = (Arc::new(MemDisk::new()), options("", &[]).store);
        let rebuilt = async {
            let plan = self.archive.catalog_for(target, timeline).await?.plan(target, timeline)?;
            plan.run(&self.archive, &disk, &store, Default::default(), &|_, _| {}).await
        };
        let state = match rebuilt.await {
            Ok(rebuilt) => rebuilt.replay.state(),
            Err(error) => return Ok(Err(error)),
        };
        let (revision, restored) = (state.revision(), records_of(&state)?);
        let is_true = match &self.truth {
            Truth::Model(reference) => *reference.state_at(revision)? == restored,
            Truth::Stores(stores) => {
                stores.iter().any(|it| records_at(it, revision).as_ref() == Ok(&restored))
            }
        };
        if !is_true || matches!(target, Target::Revision(wanted) if wanted != revision) {
            return Err(format!(
                "{target} was restored as a state that revision {revision} never had"
            ));
        }
        Ok(Ok(revision))
    }
}

pub fn records_of(state: &KvSnapshot) -> Result<State, String> {
    records_at(state, state.revision())
}

fn records_at(state: &KvSnapshot, revision: Revision) -> Result<State, String> {
    let records = state
        .records_at(&KeyRange::default(), revision, false, false)
        .map_err(|error| error.to_string())?;
    let with_bytes = |(key, record): (Key, _)| (key.as_bytes().to_vec(), record);
    records.map(|pair| pair.map(with_bytes).map_err(|error| error.to_string())).collect()
}
