//! A well-behaved client that runs alongside the hostile ones. It writes and reads back sequentially, and every request
//! must succeed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use tokio::task::JoinHandle;

use crate::harness::process::{DEFAULT_TIMEOUT, Node, until};

pub struct Bystander {
    stop: Arc<AtomicBool>,
    served: Arc<AtomicUsize>,
    task: JoinHandle<Vec<String>>,
}

impl Bystander {
    /// Starts sending requests to `node` on a dedicated persistent connection.
    pub fn start(node: &Node) -> Bystander {
        let (stop, served) = (Arc::<AtomicBool>::default(), Arc::<AtomicUsize>::default());
        let http = conure_harness::http().timeout(DEFAULT_TIMEOUT).build();
        let (http, url) = (http.unwrap(), format!("{}/kv/bystander", node.url()));
        let task = {
            let (stop, served) = (stop.clone(), served.clone());
            tokio::spawn(async move {
                let mut failures = Vec::new();
                while !stop.load(Ordering::SeqCst) {
                    let value = format!("value {}", served.load(Ordering::SeqCst));
                    match write_and_read(&http, &url, &value).await {
                        Ok(()) => drop(served.fetch_add(1, Ordering::SeqCst)),
                        Err(failure) => failures.push(failure),
                    }
                }
                failures
            })
        };
        Bystander { stop, served, task }
    }

    /// Waits until the client has been served `times` more times.
    pub async fn wait_until_served(&self, times: usize) {
        let goal = self.served.load(Ordering::SeqCst) + times;
        let what = format!("the bystander to be served {times} times");
        until(&what, async || (self.served.load(Ordering::SeqCst) >= goal).then_some(())).await;
    }

    /// Stops the client and asserts that none of its requests failed.
    pub async fn assert_unaffected(self) {
        self.wait_until_served(5).await;
        self.stop.store(true, Ordering::SeqCst);
        let failures = self.task.await.expect("the task should not panic");
        assert!(failures.is_empty(), "{failures:#?}");
    }
}

async fn write_and_read(http: &reqwest::Client, url: &str, value: &str) -> Result<(), String> {
    let put =
        http.put(url).body(value.to_owned()).send().await.map_err(|error| format!("{error:?}"))?;
    if put.status() != 200 {
        return Err(format!("put failed: {put:?}"));
    }
    let _ = put.bytes().await;
    let get = http.get(url).send().await.map_err(|error| format!("{error:?}"))?;
    let (status, body) = (get.status(), get.text().await.map_err(|error| format!("{error:?}"))?);
    match status == 200 && body == value {
        true => Ok(()),
        false => Err(format!("get failed: {status} {body}")),
    }
}
