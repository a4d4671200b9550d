//! By what somebody has signed in, which may end while an answer still runs: a token by its time, a certificate by a list.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::super::{Frontend, trace};
use super::{May, Who};
use crate::actors::messages::RequestError;
use crate::types::{Access, KeyRange, TokenHash};

/// How long the judgement of a certificate holds. It costs some tenths of a millisecond.
const JUDGED_FOR: Duration = Duration::from_secs(1);

/// How often a watch looks whether its caller still counts, beside each change of the rules.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The certificate that a client of HTTPS has shown on this connection.
pub struct ClientCertificate {
    pub name: String,
    would_be_taken: Box<dyn Fn() -> bool + Send + Sync>,
    last: Mutex<(Instant, bool)>,
}

impl ClientCertificate {
    /// One that was taken just now. `would_be_taken` says whether it would be again.
    pub fn new(
        name: String,
        would_be_taken: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Arc<ClientCertificate> {
        let last = Mutex::new((Instant::now(), true));
        Arc::new(ClientCertificate { name, would_be_taken: Box::new(would_be_taken), last })
    }

    /// Whether it would still be taken.
    pub fn counts(&self) -> bool {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if last.0.elapsed() >= JUDGED_FOR {
            *last = (Instant::now(), (self.would_be_taken)());
        }
        last.1
    }
}

impl fmt::Debug for ClientCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the certificate of {}", self.name)
    }
}

/// What was shown.
#[derive(Clone, Debug, Default)]
pub enum Shown {
    /// Nothing that ends: no credentials, or those that the node is set to take.
    #[default]
    Nothing,
    Token(TokenHash),
    /// The hash that the password was compared with.
    Password(String),
    Certificate(Arc<ClientCertificate>),
}

/// Who asks, and what says so.
#[derive(Clone, Debug, Default)]
pub struct Signed {
    pub who: Who,
    pub by: Shown,
}

impl From<Who> for Signed {
    fn from(who: Who) -> Signed {
        Signed { who, by: Shown::Nothing }
    }
}

impl Signed {
    /// Whether the same would still be taken.
    fn counts(&self, access: &Access, now_ms: u64) -> bool {
        match &self.by {
            Shown::Nothing => true,
            Shown::Token(hash) => access.user_of(hash, now_ms).is_some(),
            Shown::Password(hash) => {
                let user = access.users.get(self.who.name());
                user.and_then(|user| user.password.as_deref()) == Some(hash)
            }
            Shown::Certificate(certificate) => certificate.counts(),
        }
    }
}

/// What the caller of a request may do while its answer goes on.
pub struct MayStill {
    access: watch::Receiver<Arc<Access>>,
    log_ms: Arc<dyn Fn() -> u64 + Send + Sync>,
    signed: Arc<Signed>,
    /// Whether one has to sign in even where there are no users.
    is_locked: bool,
    looked: Instant,
}

impl MayStill {
    /// That of the present request.
    pub fn of(state: &Frontend) -> MayStill {
        MayStill {
            access: state.security.access.clone(),
            log_ms: state.security.log_ms.clone(),
            signed: trace::caller(),
            is_locked: state.options.admin_token.is_some(),
            looked: Instant::now(),
        }
    }

    /// Refuses a range that may not be read, or not any more.
    pub fn read(&self, range: &KeyRange) -> Result<(), RequestError> {
        self.now()?.map_or(Ok(()), |may| may.read(range))
    }

    /// Refuses a copy of the whole store that may not be taken, or not any more.
    pub fn back_up(&self) -> Result<(), RequestError> {
        let may_back_up =
            |may: May| may.allow(may.rights().may_back_up(), || "take backups".to_owned());
        self.now()?.map_or(Ok(()), may_back_up)
    }

    /// Refuses those who have signed in by what counts no more. `None` where everybody may do everything.
    pub fn now(&self) -> Result<Option<May>, RequestError> {
        let access = self.access.borrow().clone();
        if !self.is_locked && access.is_open() {
            return Ok(None);
        }
        if !self.signed.counts(&access, (self.log_ms)()) {
            let detail = format!("what {} signed in by counts no more", self.signed.who.name());
            return Err(RequestError::Forbidden { detail });
        }
        Ok(Some(May::new(access, self.signed.clone())))
    }

    /// Resolves when what it says may have changed.
    pub async fn changed(&mut self) {
        let ends_by_itself = !matches!(self.signed.by, Shown::Nothing);
        tokio::select! {
            changed = self.access.changed() => if changed.is_err() {
                std::future::pending().await
            },
            // What ends by itself tells nobody.
            () = sleep_until(self.looked + LOOK_EVERY), if ends_by_itself => {}
        }
        self.looked = Instant::now();
    }
}

/// Resolves when the caller of the present request may read a range no more.
pub fn revocation(state: &Frontend, range: KeyRange) -> impl Future<Output = RequestError> + use<> {
    refusal(MayStill::of(state), move |may| may.read(&range))
}

/// Resolves when the caller of the present request may take a copy of the whole store no more.
pub fn backup_revocation(state: &Frontend) -> impl Future<Output = RequestError> + use<> {
    refusal(MayStill::of(state), MayStill::back_up)
}

async fn refusal(
    mut may: MayStill,
    judge: impl Fn(&MayStill) -> Result<(), RequestError>,
) -> RequestError {
    loop {
        if let Err(refusal) = judge(&may) {
            return refusal;
        }
        may.changed().await;
    }
}
