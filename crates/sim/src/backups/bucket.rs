//! A simulated backup location, whose requests fail, hang, succeed without a response, or take effect late.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use conuredb::actors::backup::{Listed, Location, Pending};
use conuredb::env::Random;
use tokio::time::{Duration, sleep};

pub type Objects = BTreeMap<String, Bytes>;

#[derive(Clone)]
pub struct Bucket {
    state: Arc<Mutex<State>>,
    random: Arc<dyn Random>,
}

#[derive(Default)]
pub struct State {
    pub objects: Objects,
    pub is_down: bool,
    pub is_flaky: bool,
    pub delay_ms: u64,
    pub requests: u64,
}

impl Bucket {
    pub fn new(random: Arc<dyn Random>) -> Bucket {
        Bucket { state: Arc::default(), random }
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("mutex poisoned")
    }

    fn request<T: Send + 'static>(
        &self,
        effect: impl FnOnce(&mut Objects) -> T + Send + 'static,
    ) -> Pending<T> {
        let mut state = self.state();
        state.requests += 1;
        let fault = state.is_flaky.then(|| self.random.below(30));
        if state.is_down || fault == Some(0) {
            return Box::pin(async { Err("refused".into()) });
        }
        let delay_ms =
            if matches!(fault, Some(1 | 2)) { self.random.below(12_000) } else { state.delay_ms };
        let bucket = self.clone();
        let task = tokio::spawn(async move {
            sleep(Duration::from_millis(delay_ms)).await;
            effect(&mut bucket.state().objects)
        });
        match fault {
            Some(2..=4) => Box::pin(async { Err("connection reset".into()) }),
            _ => Box::pin(async { task.await.map_err(|error| error.to_string()) }),
        }
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the bucket")
    }
}

impl Location for Bucket {
    fn put(&self, name: &str, bytes: Bytes) -> Pending<()> {
        let name = name.to_owned();
        self.request(|objects| drop(objects.insert(name, bytes)))
    }

    fn get(&self, name: &str) -> Pending<Option<Bytes>> {
        let name = name.to_owned();
        self.request(move |objects| objects.get(&name).cloned())
    }

    fn folders(&self) -> Pending<Vec<String>> {
        self.request(|objects| {
            let folders =
                BTreeSet::from_iter(objects.keys().filter_map(|name| name.split('/').next()));
            folders.into_iter().map(str::to_owned).collect()
        })
    }

    fn list(&self, folder: &str, after: Option<&str>) -> Pending<Vec<Listed>> {
        let (prefix, after) = (format!("{folder}/"), after.unwrap_or_default().to_owned());
        self.request(move |objects| {
            let found =
                objects.iter().filter(|(name, _)| name.starts_with(&prefix) && **name > after);
            found
                .map(|(name, bytes)| Listed { name: name.clone(), bytes: bytes.len() as u64 })
                .collect()
        })
    }

    fn delete(&self, names: &[String]) -> Pending<()> {
        let names = names.to_vec();
        self.request(move |objects| objects.retain(|name, _| !names.contains(name)))
    }
}
