//! A distributed lock, used safely: a guard for writes to the same store, a fencing token for everything else.
//!
//! ```console
//! $ cargo run -p conure-client --example lock -- http://127.0.0.1:8081
//! ```

use std::time::Duration;

use conure_client::types::{Key, Lifetime, Txn, TxnOp};
use conure_client::{Client, ClientOptions, RecipeError};

const TTL: Duration = Duration::from_secs(10);

#[tokio::main]
#[allow(clippy::disallowed_methods, reason = "an application supplies its own randomness")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let server = std::env::args().nth(1).unwrap_or("http://127.0.0.1:8081".to_owned());
    let client = Client::new(vec![server], ClientOptions::new(rand::random()))?;
    Ok(run(&client).await?)
}

pub async fn run(client: &Client) -> Result<(), RecipeError> {
    let lock = client.lock(b"example", TTL).await?;
    println!("held with token {}", lock.fencing_token());

    // Do the work, but stop as soon as the lock is lost.
    tokio::select! {
        done = work(client, &lock) => done?,
        reason = lock.lost() => return Err(reason.into()),
    }
    lock.release().await?;

    // Every later holder gets a greater fencing token.
    let lock = client.lock(b"example", TTL).await?;
    println!("held again with token {}", lock.fencing_token());
    lock.release().await
}

async fn work(client: &Client, lock: &conure_client::Lock) -> Result<(), RecipeError> {
    // Within the same store, the guard ensures that the put is applied only while the lock is held.
    let put = TxnOp::Put {
        key: Key::new("example/report")?,
        value: "done".into(),
        lifetime: Lifetime::Unbounded,
    };
    let txn = Txn::new(vec![lock.guard()], vec![put], Vec::new())
        .expect("a single put is a valid transaction");
    let done = client.txn(&txn).await?;
    println!("written under the lock: {}", done.succeeded);
    // For other systems, send `lock.fencing_token()` with each request and have them reject a token lower than the
    // highest they have seen.
    client.delete_prefix(b"example/report").await?;
    Ok(())
}
