//! `GET /cluster/top`.

use crate::frontend::top::{self, Query};
use crate::http::State;
use crate::http::error::{HandlerResult, Problem};
use crate::http::protocol::reply::Reply;
use crate::http::protocol::target::Params;

pub(crate) async fn top(params: Params, state: &State) -> HandlerResult {
    let lookup = |name: &str| params.raw(name).map(|it| String::from_utf8_lossy(&it).into_owned());
    let query = Query::parse(lookup).map_err(|(name, detail)| Problem::parameter(name, detail))?;
    Ok(Reply::json(&top::of_cluster(query, state).await))
}
