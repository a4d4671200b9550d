//! `GET /backups` describes the continuous backup, and `GET /backups/keys` streams the keys of an earlier state.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use actix_web::body::{BodyStream, BoxBody};
use actix_web::{HttpRequest, rt};
use bytes::Bytes;
use futures_util::FutureExt;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::frontend::node::read_unrestricted;
use crate::frontend::reads::Reads;
use crate::http::access_control::RequiredPermission;
use crate::http::error::{Code, HandlerResult, Problem};
use crate::http::kv::history;
use crate::http::kv::item::write_record;
use crate::http::protocol::headers::NDJSON;
use crate::http::protocol::reply::Reply;
use crate::http::protocol::target::Params;
use crate::http::{State, access_control};
use crate::types::{Key, KeyRange};
use conure_node::actors::messages::archive::{
    GetInventory, Inventory, PastState, RestorePast, Target,
};
use conure_node::actors::messages::{Consistency, NotKept, Read, ReadView, RequestError, View};

const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
const CHUNK_BYTES: usize = 64 * 1024;

pub(crate) async fn inventory(state: &State) -> HandlerResult {
    let _permit = state.admission.backup()?;
    let inventory = match &state.gateway.backups.inventory {
        Some(restorer) => {
            restorer.send(GetInventory).await.unwrap_or_else(|_| Err(RequestError::closing()))
        }
        None => Ok(Inventory::default()),
    };
    Ok(Reply::sorted_json(&inventory.map_err(Problem::without_request)?))
}

enum Source {
    History(Arc<dyn View>),
    Backup(PastState),
}

pub(crate) async fn keys(params: Params, request: &HttpRequest, state: &State) -> HandlerResult {
    let range = match (params.bytes("key"), params.bytes("prefix")) {
        (None, prefix) => KeyRange::prefix(prefix.unwrap_or_default()),
        (Some(key), None) => KeyRange::only(
            &Key::new(key).map_err(|why| Problem::parameter("key", why.to_string()))?,
        ),
        (Some(_), Some(_)) => {
            return Err(Problem::parameter("key, prefix", "give only one of them"));
        }
    };
    let read = Read {
        consistency: Consistency::Linearizable,
        timeout: state.options.barrier_timeout,
        forward: true,
    };
    // Whoever may read the keys gets them from the history, like a scan, and does not take the permits of backups.
    let may_back_up = access_control::reauthorize(state, RequiredPermission::Backup).is_ok();
    if !may_back_up {
        access_control::check_read(state, &range).map_err(Problem::without_request)?;
    }
    let permit = if may_back_up { state.admission.backup()? } else { state.admission.read()? };
    let current = read_unrestricted(read, permit, state).await;
    let (current, permit) = current.map_err(|error| Problem::from_node(error, request))?;
    let source = find_source(&params, &range, &current, state).await?;
    let (lines, mut receiver) = mpsc::channel(1);
    let revoked = if may_back_up {
        access_control::backup_revocation(state).left_future()
    } else {
        access_control::revocation(state, range.clone()).right_future()
    };
    let reads = state.reads.clone();
    rt::spawn(async move {
        let last_line = tokio::select! {
            biased;
            () = lines.closed() => return,
            error = revoked => Err(error),
            last_line = send_keys(&reads, source, range, &lines) => last_line,
        };
        drop(permit);
        let last_line = last_line
            .unwrap_or_else(|error| json!({ "error": Problem::without_request(error).document() }));
        let _ = lines.send(format!("{last_line}\n").into()).await;
    });
    let body = futures_util::stream::poll_fn(move |cx| {
        receiver.poll_recv(cx).map(|it| it.map(Ok::<_, Infallible>))
    });
    Ok(Reply::stream(NDJSON, BoxBody::new(BodyStream::new(body))).revision(current.view.revision()))
}

async fn find_source(
    params: &Params,
    range: &KeyRange,
    current: &ReadView,
    state: &State,
) -> Result<Source, Problem> {
    let target = match (params.revision("revision")?, params.bytes("at")) {
        (Some(revision), None) => match current.view.at(revision) {
            Ok(view) => return Ok(Source::History(view)),
            Err(NotKept::Trimmed { .. }) => Target::Revision(revision),
            Err(NotKept::Future { revision: newest }) => {
                let detail = format!(
                    "revision {revision} is in the future; the current revision is {newest}"
                );
                return Err(Problem::new(Code::RevisionInFuture, detail).with("revision", newest));
            }
        },
        (None, Some(at)) => Target::Time(history::parse_time(&at, current, state)?),
        _ => return Err(Problem::parameter("revision, at", "give exactly one of them")),
    };
    let oldest = current.view.oldest_revision();
    let mut choices = None;
    if let Target::Time(ms) = target {
        let (first, last) = history::revisions_at(ms, range, current, state).await?;
        if first == Some(last)
            && let Ok(view) = current.view.at(last)
        {
            return Ok(Source::History(view));
        }
        choices = (last > oldest).then(|| {
            format!(
                "give a revision from {} to {last}, which the history has",
                first.unwrap_or(oldest)
            )
        });
    }
    let Some(restorer) = &state.gateway.backups.restore else {
        let detail = match choices {
            Some(choices) => format!(
                "the history's times are too coarse for {target}, and backup_to is not set; {choices}"
            ),
            None => format!(
                "{target} needs a continuous backup, but backup_to is not set; give a revision from {oldest} on"
            ),
        };
        return Err(Problem::new(Code::Refused, detail));
    };
    if access_control::reauthorize(state, RequiredPermission::Backup).is_err() {
        let choices = choices.unwrap_or_else(|| format!("give a revision from {oldest} on"));
        let detail = format!(
            "permission denied: {target} needs the continuous backup, and so the backup permission; ask an admin, or {choices}"
        );
        return Err(Problem::new(Code::Forbidden, detail));
    }
    let started = restorer.send(RestorePast { target, current: current.view.revision() }).await;
    started.unwrap_or_else(|_| Err(RequestError::closing())).map(Source::Backup).map_err(
        |mut error| {
            if let (
                RequestError::NotReady { reason: text }
                | RequestError::Refused { detail: text }
                | RequestError::Storage { detail: text },
                Some(choices),
            ) = (&mut error, choices)
            {
                *text = format!("{text}; or {choices}");
            }
            Problem::without_request(error)
        },
    )
}

/// Sends progress and then the keys, and returns the line that ends the response.
async fn send_keys(
    reads: &Reads,
    source: Source,
    range: KeyRange,
    lines: &mpsc::Sender<Bytes>,
) -> Result<Value, RequestError> {
    let send = |bytes: Vec<u8>| lines.send(bytes.into()).map(drop);
    let view = match source {
        Source::History(view) => view,
        Source::Backup(PastState { progress, mut view }) => loop {
            if let Ok(result) = timeout(PROGRESS_INTERVAL, &mut view).await {
                break result.map_err(|_| RequestError::closing())??;
            }
            let (bytes, total_bytes) = *progress.borrow();
            send(
                format!(
                    "{}\n",
                    json!({ "progress": { "bytes": bytes, "total_bytes": total_bytes } })
                )
                .into(),
            )
            .await;
        },
    };
    let mut items = reads.scan(&view.uncached(), &range, false, false, usize::MAX);
    let mut chunk = Vec::new();
    while let Some(item) = items.next().await {
        let (key, record) = item?;
        write_record(&mut chunk, &key, &record, false);
        chunk.push(b'\n');
        if chunk.len() >= CHUNK_BYTES {
            send(std::mem::take(&mut chunk)).await;
        }
    }
    send(chunk).await;
    Ok(json!({ "end": { "revision": view.revision() } }))
}
