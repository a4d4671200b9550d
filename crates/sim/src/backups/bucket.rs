//! A simulated backup location, whose requests fail, hang, succeed without a response, or take effect late.
//! It pages its listings, and may throttle, forbid overwriting, or withhold objects.

use conuredb::client::progress::Progress;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use conure_node::actors::backup::{
    Listed, Listing, Location, LocationError, Page, Pending, Request,
};
use conuredb::env::Random;
use futures_util::TryFutureExt;
use tokio::time::{Duration, sleep};

use crate::coverage::Condition;

pub type Objects = BTreeMap<String, Bytes>;

#[derive(Clone)]
pub struct Bucket {
    state: Arc<Mutex<State>>,
    random: Arc<dyn Random>,
    /// Whether the credentials of this client allow no uploads.
    pub is_read_only: bool,
}

#[derive(Default)]
pub struct State {
    pub objects: Objects,
    pub is_down: bool,
    pub is_flaky: bool,
    pub delay_ms: u64,
    pub requests: u64,
    /// The number of requests that are still to be throttled.
    pub throttled: u64,
    pub is_write_once: bool,
    pub denies_reads: bool,
    pub unreadable: BTreeSet<String>,
    /// The number of names in a page; 0 for no limit.
    pub page_names: usize,
    /// Whether each request takes a second longer.
    pub(crate) is_slow: bool,
    /// The additional delay of the next upload that begins a timeline.
    pub(crate) next_begin_delay_ms: u64,
    /// The conditions that requests have met.
    pub(crate) conditions: BTreeSet<Condition>,
}

impl Bucket {
    pub fn new(random: Arc<dyn Random>) -> Bucket {
        Bucket { state: Arc::default(), random, is_read_only: false }
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("mutex poisoned")
    }

    /// Returns a bucket with the same objects, whose requests do not fail.
    pub(crate) fn copy(&self) -> Bucket {
        let copy = Bucket::new(self.random.clone());
        copy.state().objects = self.state().objects.clone();
        copy.state().unreadable = self.state().unreadable.clone();
        copy
    }

    /// Ends all faults of requests. Damaged objects stay as they are.
    pub(crate) fn heal(&self) {
        let state = &mut *self.state();
        (state.is_down, state.is_flaky, state.is_slow, state.denies_reads, state.throttled) =
            Default::default();
    }

    /// Returns whether the newest timeline lacks its first object.
    pub(crate) fn has_timeline_without_begin(&self) -> bool {
        let state = self.state();
        let newest = state.objects.keys().rev().find_map(|name| name.split_once('/'));
        newest
            .is_some_and(|(timeline, _)| !state.objects.contains_key(&format!("{timeline}/begin")))
    }

    /// Damages any object, one of the newest, or all. Returns the kind of the damage, and the name of a single object.
    pub(crate) fn damage(&self) -> (&'static str, Option<String>) {
        let mut state = self.state();
        state.conditions.insert(Condition::BucketLosesData);
        let candidates =
            (state.objects.len() as u64).min(if self.random.below(2) == 0 { 12 } else { u64::MAX });
        let chosen = state.objects.iter().nth_back(self.random.below(candidates.max(1)) as usize);
        let Some((name, mut bytes)) = chosen
            .map(|(name, bytes)| (name.clone(), bytes.to_vec()))
            .filter(|_| self.random.below(8) > 0)
        else {
            state.objects.clear();
            return ("emptied_location", None);
        };
        let kind = match self.random.below(3) {
            0 => {
                state.objects.remove(&name);
                "lost_object"
            }
            1 => {
                state.unreadable.insert(name.clone());
                "unreadable_object"
            }
            _ => {
                let position = self.random.below(bytes.len() as u64) as usize;
                bytes[position] ^= 1;
                state.objects.insert(name.clone(), bytes.into());
                "corrupt_object"
            }
        };
        (kind, Some(name))
    }

    fn request<T: Send + 'static>(
        &self,
        effect: impl FnOnce(&mut State) -> Result<T, &'static str> + Send + 'static,
    ) -> Request<T> {
        self.delayed_request(0, effect)
    }

    /// Returns the name of the last object with log entries.
    pub(crate) fn newest_log_object(&self) -> Option<String> {
        self.state().objects.keys().rfind(|name| name.contains("/log/")).cloned()
    }

    fn delayed_request<T: Send + 'static>(
        &self,
        added_ms: u64,
        effect: impl FnOnce(&mut State) -> Result<T, &'static str> + Send + 'static,
    ) -> Request<T> {
        let mut state = self.state();
        state.requests += 1;
        let fault = state.is_flaky.then(|| self.random.below(30));
        if state.is_down || fault == Some(0) {
            return Box::pin(async { Err(LocationError::Unreachable("refused".into())) });
        }
        if state.throttled > 0 {
            state.throttled -= 1;
            state.conditions.insert(Condition::BucketThrottles);
            return Box::pin(async { Err(LocationError::Throttled("slow down".into())) });
        }
        let delay_ms = if matches!(fault, Some(1 | 2)) {
            self.random.below(12_000)
        } else {
            state.delay_ms + 1_000 * u64::from(state.is_slow)
        };
        let bucket = self.clone();
        let task = tokio::spawn(async move {
            sleep(Duration::from_millis(delay_ms + added_ms)).await;
            effect(&mut bucket.state()).map_err(|why| LocationError::Permanent(why.into()))
        });
        match fault {
            Some(2..=4) => {
                state.conditions.insert(Condition::BucketLosesAnswer);
                Box::pin(async { Err(LocationError::Unreachable("connection reset".into())) })
            }
            _ => Box::pin(async {
                task.await.map_err(|error| LocationError::Unreachable(error.to_string()))?
            }),
        }
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the bucket")
    }
}

fn with_text_error<T: 'static>(request: Request<T>) -> Pending<T> {
    Box::pin(request.map_err(|error| error.to_string()))
}

fn page(objects: &Objects, listing: &Listing, max_names: usize) -> Page {
    let prefix =
        if listing.folder.is_empty() { String::new() } else { format!("{}/", listing.folder) };
    let after = listing.token.as_ref().or(listing.after.as_ref());
    let (mut page, mut previous) = (Page::default(), None::<&String>);
    for (name, bytes) in objects.range(prefix.clone()..).filter(|(name, _)| Some(*name) > after) {
        let Some(folder) = name.strip_prefix(&prefix).and_then(|rest| rest.split('/').next())
        else {
            break;
        };
        if page.folders.last().is_none_or(|last| last != folder) {
            if page.folders.len() + page.objects.len() == max_names && max_names > 0 {
                page.next_token = previous.cloned();
                break;
            }
            if listing.only_folders {
                page.folders.push(folder.into());
            } else {
                page.objects.push(Listed { name: name.clone(), bytes: bytes.len() as u64 });
            }
        }
        previous = Some(name);
    }
    page
}

impl Location for Bucket {
    fn put(&self, name: &str, bytes: Bytes) -> Pending<()> {
        let (name, is_read_only) = (name.to_owned(), self.is_read_only);
        let added_ms = match name.ends_with("/begin") {
            true => std::mem::take(&mut self.state().next_begin_delay_ms),
            false => 0,
        };
        with_text_error(self.delayed_request(added_ms, move |state| {
            if is_read_only {
                return Err("access denied");
            }
            state
                .conditions
                .extend(state.is_write_once.then_some(Condition::BucketForbidsOverwriting));
            if state.is_write_once && state.objects.contains_key(&name) {
                return Err("the object is locked");
            }
            state.objects.insert(name, bytes);
            Ok(())
        }))
    }

    fn download(&self, name: &str, _: Progress) -> Request<Option<Bytes>> {
        let name = name.to_owned();
        self.request(move |state| match state.objects.get(&name) {
            Some(_) if state.denies_reads => {
                state.conditions.insert(Condition::BucketDeniesReads);
                Err("the daily cap is reached")
            }
            Some(_) if state.unreadable.contains(&name) => Err("the object is archived"),
            found => Ok(found.cloned()),
        })
    }

    fn page(&self, listing: &Listing) -> Request<Page> {
        let listing = listing.clone();
        self.request(move |state| {
            state.conditions.extend(listing.token.is_some().then_some(Condition::BucketPages));
            Ok(page(&state.objects, &listing, state.page_names))
        })
    }

    fn delete(&self, names: &[String]) -> Pending<()> {
        let names = names.to_vec();
        with_text_error(self.request(move |state| {
            if state.is_write_once {
                return Err("the objects are locked");
            }
            state.objects.retain(|name, _| !names.contains(name));
            Ok(())
        }))
    }
}
