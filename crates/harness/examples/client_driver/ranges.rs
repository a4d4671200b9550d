//! The operations that measure a prefix, or delete it in batches.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use conure_client::{Client, ClientError, Scan};
use serde_json::{Value, json};

pub async fn execute(
    db: &Client,
    op: &str,
    scan: Scan,
    count: usize,
) -> Result<Value, ClientError> {
    match op {
        "count" => Ok(json!(db.count(&scan).await?)),
        "usage" => db.usage(&scan, None).await.map(|usage| json!([usage.count, usage.bytes])),
        "folders" => {
            let (mut folders, mut found) = (db.folders(scan, ":"), Vec::new());
            while let Some(folder) = folders.next().await? {
                found.push(json!([STANDARD.encode(folder.prefix), folder.count, folder.bytes]));
            }
            Ok(found.into())
        }
        _ => {
            let mut deleted = 0;
            loop {
                let batch = db.delete_batch(&scan.prefix, count).await?;
                deleted += batch.deleted;
                if !batch.more {
                    return Ok(json!(deleted));
                }
            }
        }
    }
}
