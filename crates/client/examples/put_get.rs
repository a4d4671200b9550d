//! Basic reads and writes: conditional puts, TTLs and a streamed range.
//!
//! ```console
//! $ conure-db &
//! $ cargo run -p conure-client --example put_get -- http://127.0.0.1:8081
//! ```

use std::time::Duration;

use conure_client::types::Condition;
use conure_client::{Client, ClientError, ClientOptions, ReadOptions, Scan};

#[tokio::main]
#[allow(clippy::disallowed_methods, reason = "an application supplies its own randomness")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let server = std::env::args().nth(1).unwrap_or("http://127.0.0.1:8081".to_owned());
    // The seed is part of every idempotency key, which lets the server recognize a retried write.
    let client = Client::new(vec![server], ClientOptions::new(rand::random()))?;
    Ok(run(&client).await?)
}

pub async fn run(client: &Client) -> Result<(), ClientError> {
    let written = client.put(b"example/greeting", "hello", Condition::None).await?;
    println!("put at revision {}", written.revision);

    // Compare-and-swap: the put fails with `condition_failed` if the key has been written since.
    let condition = Condition::ModRevision(written.revision);
    client.put(b"example/greeting", "hello again", condition).await?;
    let refused = client.put(b"example/greeting", "too late", condition).await;
    match refused {
        Err(error) if error.is_code("condition_failed") => println!("refused: {error}"),
        other => println!("unexpected result: {other:?}"),
    }

    let value = client.get(b"example/greeting", ReadOptions::default()).await?;
    println!("value: {:?}", value.map(|value| value.bytes));

    let ttl = Duration::from_mins(1);
    client.put_with_ttl(b"example/session", "me", ttl, Condition::None).await?;
    for number in 0..10 {
        client.put(format!("example/n/{number}").as_bytes(), "x", Condition::None).await?;
    }

    // The stream holds only a few records in memory, regardless of the size of the range.
    let mut records = client.stream(Scan { prefix: "example/".into(), ..Scan::default() });
    while let Some(item) = records.next().await? {
        println!("{}", String::from_utf8_lossy(&item.key));
    }
    let deleted = client.delete_prefix(b"example/").await?;
    println!("deleted {} keys atomically", deleted.deleted);
    Ok(())
}
