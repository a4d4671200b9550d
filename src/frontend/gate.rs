//! Who asks, and what they may: decided here and nowhere else.
//!
//! 1. [`enter`] comes before every handler. It finds out who asks (`credentials`), and whether they may ask for this at all
//!    ([`Needs`], which the contract says of each endpoint), and so often (`rates`).
//! 2. All that reads or writes keys goes through [`super::node`], which has operations judged by [`judged`], and lends states
//!    that show nobody what they may not read (`view`). So no handler can forget to ask.
//!
//! A write carries the epoch of the rules that it was judged by. The state machine applies it under those alone, and else it is
//! judged anew: after a right was taken away nothing happens that was judged before.

mod attempts;
mod credentials;
mod known;
mod may;
pub mod passwords;
pub mod rates;
mod remembered;
mod signed;
pub mod tokens;
mod view;

use std::sync::Arc;

use super::refusal::Refusal;
use super::{Frontend, trace};
use crate::actors::messages::{ReadView, RequestError};
use crate::types::{Access, AccessChange, Caller, Judged, KeyRange, Operation, RequestId, TxnPart};

pub use self::credentials::Credentials;
pub use self::may::May;
pub use self::signed::{ClientCertificate, MayStill, Signed, backup_revocation, revocation};

/// What one has to have for a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    /// Anybody may ask, signed in or not.
    Nothing,
    Login,
    /// Rights to the keys that it is about, which are judged where they are known.
    Keys,
    Monitor,
    /// The right `operate`, or to be a node.
    Join,
    Operate,
    Backup,
    Admin,
}

/// Who asks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Who {
    /// Nobody has signed in.
    #[default]
    Anyone,
    User(String),
    /// A node that has proven the cluster secret.
    Node,
    /// Whoever holds the token of `admin_token_file`.
    Operator,
}

impl Who {
    /// What logs call it. No user has such a name as those that are none.
    pub fn name(&self) -> &str {
        match self {
            Who::Anyone => "-",
            Who::User(name) => name,
            Who::Node => "@node",
            Who::Operator => "@admin-token",
        }
    }
}

/// Whether everybody may do everything: no user guards the store, and this node has no admin token.
pub fn is_open(state: &Frontend) -> bool {
    is_open_by(&state.security.access.borrow(), state)
}

fn is_open_by(access: &Access, state: &Frontend) -> bool {
    state.options.admin_token.is_none() && access.is_open()
}

/// Finds out who asks, and refuses those who may not ask for this.
pub async fn enter<'a>(
    shown: impl FnOnce() -> Credentials<'a>,
    needs: Needs,
    state: &Frontend,
) -> Result<(), Refusal> {
    let (shown, known) = {
        let access = state.security.access.borrow();
        if needs == Needs::Nothing || is_open_by(&access, state) {
            return Ok(());
        }
        let shown = shown();
        let holder = |token| May::of_token(&access, token, shown.arrived, &*state.security.log_ms);
        let known = shown.token().and_then(holder);
        (shown, known)
    };
    let may = match known {
        Some(may) => may,
        // In a box, so that other requests do not carry its room.
        None => Box::pin(credentials::who(shown, state)).await?,
    };
    let allowed = match needs {
        Needs::Keys => check_rate(&may, state),
        _ => may.ask_for(needs).map_err(Refusal::from),
    };
    trace::note_caller(may);
    allowed
}

/// Refuses a change of users or tokens before work is spent on it. It counts in the caller's rate, unless that is an admin, who
/// has to be able to change rates.
pub fn check_change(state: &Frontend, change: &AccessChange) -> Result<(), Refusal> {
    let Some(may) = May::of(state) else { return Ok(()) };
    may.check_change(change)?;
    if may.rights().is_admin { Ok(()) } else { check_rate(&may, state) }
}

/// Refuses a request that is beyond its user's rate.
fn check_rate(may: &May, state: &Frontend) -> Result<(), Refusal> {
    let Some(rate) = may.rights().rate else { return Ok(()) };
    let user = may.signed().who.name();
    if state.rates.admit(user, rate) {
        return Ok(());
    }
    state.metrics.observe_rejected("rate");
    Err(Refusal::Overloaded(format!(
        "{user} has a rate of {rate} a second at each node; try again later, or have an admin raise it by `user rate`"
    )))
}

/// A write that may be sent to the node.
pub struct Allowed {
    pub operation: Operation,
    pub request_id: Option<RequestId>,
    /// The epoch of the rules by which it was judged.
    pub epoch: u64,
}

/// Judges an operation of the present request.
pub fn judged(
    state: &Frontend,
    operation: Operation,
    request_id: Option<RequestId>,
) -> Result<Allowed, RequestError> {
    let Some(may) = May::of(state) else {
        return Ok(Allowed { operation, request_id, epoch: state.security.access.borrow().epoch });
    };
    may.check(&operation)?;
    let epoch = may.access().epoch;
    let caller = Caller { user: may.signed().who.name().into(), is_admin: may.rights().is_admin };
    // What came of a write may hold what it read. So it is remembered for this user alone; no client's name has a blank.
    let request_id =
        request_id.map(|id| RequestId { client: format!("{} {}", caller.user, id.client), ..id });
    let operation = match state.is_guest {
        // The store beside the cluster's has no users of its own.
        true => operation,
        false => Operation::Judged(Arc::new(Judged { epoch, caller, operation })),
    };
    Ok(Allowed { operation, request_id, epoch })
}

/// Lends a state as the caller may see it.
pub fn shown(state: &Frontend, read: ReadView) -> ReadView {
    match May::of(state) {
        None => read,
        Some(may) => ReadView { view: view::Guarded::of(read.view, may), ..read },
    }
}

/// Refuses a transaction that only reads, and so is judged nowhere else, if the caller may not read all of it.
pub fn check_part(state: &Frontend, part: &TxnPart) -> Result<(), RequestError> {
    May::of(state).map_or(Ok(()), |may| may.check_part(part))
}

/// Refuses those who are no admin.
pub fn check_admin(state: &Frontend) -> Result<(), RequestError> {
    May::of(state).map_or(Ok(()), |may| {
        may.allow(may.rights().is_admin, || "see other users and roles".to_owned())
    })
}

/// Refuses a range that the caller may not read, before an answer begins.
pub fn check_read(state: &Frontend, range: &KeyRange) -> Result<(), RequestError> {
    May::of(state).map_or(Ok(()), |may| may.read(range))
}
