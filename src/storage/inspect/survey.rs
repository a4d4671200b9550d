//! Offline check of a whole data directory: the identity, the log, the store, and their consistency with each other.
//!
//! Corruption is collected as findings instead of being returned as an error, so that one bad sector does not hide
//! another. An error means that this release cannot check the directory.

use std::cell::Cell;
use std::io;
use std::sync::Arc;

use super::{Corruption, KeySpan, Meta, MetaError, PAGE_BYTES, StoreFile, Tree, TreeId, TreeShape};
use crate::storage::disk::Disk;
use crate::storage::error::StorageError;
use crate::storage::identity::{self, Identity, IdentityError, Standing};
use crate::storage::kv::{self, layout::KvMetadata};
use crate::storage::log::LogError;
use crate::storage::log::inspect::{self as log, LogSurvey};
use crate::storage::pages::freemap::Freemap;
use crate::storage::verify::walk::Walk;

/// The reason why a directory cannot be checked.
#[derive(Debug, thiserror::Error)]
pub enum SurveyError {
    #[error("cannot read the directory: {0}")]
    Directory(#[source] io::Error),
    #[error("{directory}: no node data found; check the path of the data directory")]
    NoData { directory: String },
    #[error(transparent)]
    Identity(IdentityError),
    #[error(transparent)]
    Log(LogError),
    #[error(transparent)]
    Store(StorageError),
}

/// A corruption or inconsistency found by the check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The full path of the file.
    pub file: String,
    pub offset: u64,
    /// The affected page, for a finding in the store.
    pub page: Option<u64>,
    /// The tree and the affected keys, for a finding in a tree of the store.
    pub tree: Option<(TreeId, KeySpan)>,
    /// The index of the affected entry, for a finding in the log, if it is known.
    pub entry: Option<u64>,
    pub problem: String,
}

/// The result of checking a data directory.
#[derive(Debug, Default)]
pub struct Survey {
    pub identity: Option<Identity>,
    pub log: LogSurvey,
    /// `None` if the store is missing or cannot be opened.
    pub store: Option<StoreSurvey>,
    pub findings: Vec<Finding>,
    /// Number of further findings in the store that are not listed.
    pub unlisted: u64,
}

/// A summary of the store's durable root.
#[derive(Debug)]
pub struct StoreSurvey {
    pub meta: Meta,
    pub metadata: KvMetadata,
    pub file_bytes: u64,
    /// Free bytes, or `None` if unknown. The rest of the file, up to its logical end, is live.
    pub free_bytes: Option<u64>,
    pub trees: Vec<(TreeId, Tree, TreeShape)>,
}

impl StoreSurvey {
    /// Returns the logical length of the file according to the meta page.
    pub fn end_bytes(&self) -> u64 {
        self.meta.end * PAGE_BYTES as u64
    }
}

/// Checks everything in the directory. `progress` receives the bytes of the store that were read, and an estimate of their total.
pub fn survey(disk: &Arc<dyn Disk>, progress: &dyn Fn(u64, u64)) -> Result<Survey, SurveyError> {
    let names = disk.list().map_err(SurveyError::Directory)?;
    let mut survey =
        Survey { log: log::survey(&**disk).map_err(SurveyError::Log)?, ..Survey::default() };
    let store = StoreFile::open(&**disk).map_err(SurveyError::Store)?;
    let has_log = !survey.log.segments.is_empty() || !survey.log.damages.is_empty();
    if !has_log && store.is_none() && !names.iter().any(|name| name == identity::FILE) {
        return Err(SurveyError::NoData { directory: disk.locate("") });
    }
    survey.check_identity(disk)?;
    survey.findings.extend(survey.log.damages.iter().map(log_finding));
    if let Some(store) = &store {
        survey.check_store(store, progress)?;
    }
    survey.check_log_gap(disk.locate(kv::FILE), store.is_some());
    Ok(survey)
}

impl Survey {
    fn check_identity(&mut self, disk: &Arc<dyn Disk>) -> Result<(), SurveyError> {
        match Identity::load(disk) {
            Ok(identity) => {
                if identity.as_ref().is_some_and(|it| it.standing == Standing::Restoring) {
                    let problem = "a restore into this directory did not finish".to_owned();
                    let file = disk.locate(identity::FILE);
                    self.findings.push(Finding::in_file(file, 0, problem));
                }
                self.identity = identity;
            }
            Err(IdentityError::Damaged { file, what }) => {
                self.findings.push(Finding::in_file(file, 0, what.to_owned()));
            }
            Err(error) => return Err(SurveyError::Identity(error)),
        }
        Ok(())
    }

    fn check_store(
        &mut self,
        store: &StoreFile,
        progress: &dyn Fn(u64, u64),
    ) -> Result<(), SurveyError> {
        let file = || store.location().to_owned();
        let meta = store.meta();
        for (number, page) in (0_u64..).zip(store.meta_pages()) {
            let Err(error @ (MetaError::Damaged { .. } | MetaError::Foreign { .. })) = page else {
                continue;
            };
            let consequence = match meta.is_ok() {
                true => {
                    "the store opens with the other meta page, possibly at an earlier checkpoint"
                }
                false => "no valid root remains",
            };
            let problem = format!("meta page {number} {error}; {consequence}");
            let finding = Finding::in_file(file(), number * PAGE_BYTES as u64, problem);
            self.findings.push(Finding { page: Some(number), ..finding });
        }
        let meta = match meta {
            Ok(meta) => meta,
            Err(error) if error.is_corrupt() => return Ok(()), // both were reported above
            Err(error) => return Err(SurveyError::Store(error)),
        };
        // The pages are read once for their structure, and once for their values.
        let live_pages =
            store.free_map(&meta).map_or(meta.end, |map| meta.end.saturating_sub(map.free_pages()));
        let (read_bytes, total_bytes) =
            (Cell::new(0), live_pages.saturating_mul(2 * PAGE_BYTES as u64));
        let on_read = |bytes: u64| {
            read_bytes.update(|sum| total_bytes.min(bytes.saturating_add(sum)));
            progress(read_bytes.get(), total_bytes);
        };
        let mut walk = Walk::new(&store.pager, Default::default()).reporting_to(&on_read);
        let trees = TreeId::all().map(|id| {
            let tree = meta.root.tree(id);
            (id, tree, walk.check_tree(id, tree))
        });
        let trees = trees.collect();
        let before = self.findings.len();
        let map = self.load_free_map(store, &meta);
        // List a truncated file before the findings in the free map, because the truncation may be their cause.
        if let Some(finding) = check_truncation(store, &meta, map.as_ref()) {
            self.findings.insert(before, finding);
        }
        if let Some(map) = &map {
            walk.check_page_accounting(map);
        }
        let (problems, count) = walk.into_corruptions();
        self.unlisted = count - problems.len() as u64;
        self.findings.extend(problems.into_iter().map(store_finding));
        #[cfg(not(feature = "rocksdb"))]
        self.check_values(store, &meta, count == 0, &on_read);
        self.store = Some(StoreSurvey {
            meta,
            metadata: KvMetadata::decode(&meta.root.metadata),
            file_bytes: store.len_bytes(),
            free_bytes: map.map(|map| map.free_pages() * PAGE_BYTES as u64),
            trees,
        });
        Ok(())
    }

    /// Reports the compressed values that cannot be decoded.
    #[cfg(not(feature = "rocksdb"))]
    fn check_values(
        &mut self,
        store: &StoreFile,
        meta: &Meta,
        are_pages_intact: bool,
        on_read: &dyn Fn(u64),
    ) {
        use crate::storage::store::snapshot::Snapshot;
        use crate::storage::verify::walk::MAX_CORRUPTIONS;

        let state = kv::KvSnapshot::new(Snapshot::of_file(store.pager.clone(), meta.root));
        let dictionaries = state.values_of_corrupt_dictionaries();
        for (key, count) in &dictionaries {
            let loss = format!(
                "this compression dictionary is corrupt, so {count} values and earlier versions cannot be read"
            );
            let tree = Some((kv::SYSTEM, KeySpan::single_key(key)));
            match self.findings.iter_mut().find(|finding| finding.tree == tree) {
                Some(finding) => finding.problem += &format!("; {loss}"),
                None => self
                    .findings
                    .push(Finding { tree, ..Finding::in_file(store.location().into(), 0, loss) }),
            }
        }
        // A scan would stop at the first corrupt page.
        if !are_pages_intact || !dictionaries.is_empty() {
            return;
        }
        let checked = state.check_values(on_read, |tree, key, error| {
            if self.findings.len() >= MAX_CORRUPTIONS {
                self.unlisted += 1;
                return;
            }
            let finding = error_finding(error);
            let page = Some(finding.offset / PAGE_BYTES as u64);
            self.findings.push(Finding {
                page,
                tree: Some((tree, KeySpan::single_key(key))),
                ..finding
            });
        });
        self.findings.extend(checked.err().map(error_finding));
    }

    /// Loads all readable parts of the free map, and reports the others.
    fn load_free_map(&mut self, store: &StoreFile, meta: &Meta) -> Option<Freemap> {
        let (map, errors) = match store.free_map(meta) {
            Ok(mut map) => {
                let errors = map.load_readable(&*store.pager);
                (Some(map), errors)
            }
            Err(error) => (None, vec![error]),
        };
        self.findings.extend(errors.into_iter().map(|error| {
            let finding = error_finding(error);
            let page = Some(finding.offset / PAGE_BYTES as u64);
            let problem = format!("free space map: {}", finding.problem);
            Finding { page, problem, ..finding }
        }));
        map
    }

    /// Reports a gap between the store's applied index and the start of the log. A node refuses to start with one.
    fn check_log_gap(&mut self, file: String, has_store: bool) {
        let applied = match &self.store {
            Some(store) => store.metadata.applied,
            None if has_store => return, // corrupt, and already reported
            None => None,
        };
        if let Some(purged) = self.log.state.gap_after(applied) {
            let store_state = applied.map_or("is empty".to_owned(), |id| format!("ends at {id}"));
            let problem = format!("the store {store_state}, but the log begins after {purged}");
            self.findings.push(Finding::in_file(file, 0, problem));
        }
    }
}

impl Finding {
    fn in_file(file: String, offset: u64, problem: String) -> Finding {
        Finding { file, offset, page: None, tree: None, entry: None, problem }
    }
}

/// Reports a truncated file. It is acceptable if only free pages are missing from the end: a checkpoint truncates those
/// before its meta page, which records the new length, is durable, and the process may have crashed in between.
fn check_truncation(store: &StoreFile, meta: &Meta, map: Option<&Freemap>) -> Option<Finding> {
    let join_if_adjacent = |(start, pages), (next, more)| {
        if start + pages == next { (start, pages + more) } else { (next, more) }
    };
    let last_free = map.and_then(|map| map.unmerged_free_runs().reduce(join_if_adjacent));
    let tail = last_free.filter(|(start, pages)| start + pages == meta.end);
    let end = tail.map_or(meta.end, |(start, _)| start);
    let end_bytes = end.saturating_mul(PAGE_BYTES as u64);
    let file = store.location().to_owned();
    let problem = format!("the file is truncated here; the store needs {end_bytes} bytes");
    (store.len_bytes() < end_bytes).then(|| Finding::in_file(file, store.len_bytes(), problem))
}

fn store_finding(corruption: Corruption) -> Finding {
    Finding {
        page: Some(corruption.page),
        tree: corruption.tree,
        ..error_finding(corruption.error)
    }
}

/// Converts an error to a finding. Omits the remedy, which is the same for all findings.
fn error_finding(error: StorageError) -> Finding {
    match error {
        StorageError::Corrupt { file, offset, expected, found } => {
            Finding::in_file(file, offset, format!("expected {expected}, found {found}"))
        }
        StorageError::Io { file, action, offset, source } => {
            Finding::in_file(file, offset, format!("cannot {action}: {source}"))
        }
        other => Finding::in_file(String::new(), 0, other.to_string()),
    }
}

fn log_finding(error: &LogError) -> Finding {
    match error {
        LogError::Corrupt { segment, offset, index, problem } => {
            let finding = Finding::in_file(segment.clone(), *offset, (*problem).to_owned());
            Finding { entry: *index, ..finding }
        }
        LogError::Io { action, file, offset, source } => {
            Finding::in_file(file.clone(), *offset, format!("cannot {action}: {source}"))
        }
        other => Finding::in_file(String::new(), 0, other.to_string()),
    }
}
