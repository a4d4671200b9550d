//! A question asked, or answered; what either says of the other is heeded first.

use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;

use super::wire::{self, Answer, Ask, Head, Question, Told};
use super::{Core, not_ready};
use crate::actors::messages::RequestError;
use crate::codec;
use crate::eventual::step::Knowledge;
use crate::eventual::{Agreement, Members, Vector, agree};
use crate::storage::error::StorageError;
use crate::storage::kv::KvSnapshot;
use crate::storage::kv::replica::{Limits, Replica};
use crate::types::Key;

/// Versions that one answer looks at: some 100 ms of reading heads.
const LOOKED_AT: usize = 1_000_000;

/// How long an answer may take. One that brings nothing comes at once.
pub const LIMIT: Duration = Duration::from_secs(30);
const HELLO_LIMIT: Duration = Duration::from_secs(2);

/// Whom a question goes to.
#[derive(Debug, Clone)]
pub struct Addressee {
    /// Not known of a seed.
    pub name: Option<String>,
    pub address: String,
}

/// What beside the standing a head says.
#[derive(Debug, Clone, Default)]
pub struct Manner {
    /// Sends the list of members in any case: this one.
    pub list: Option<Members>,
    pub invites: bool,
}

fn unreadable(error: StorageError) -> String {
    error.to_string()
}

fn checksum(members: &Members) -> u32 {
    codec::checksum(members).unwrap_or_default()
}

impl Core {
    /// What one message may bring.
    pub fn piece(&self) -> Limits {
        Limits { bytes: self.options.piece_bytes, looked_at: LOOKED_AT }
    }

    /// A checksum of the list of members, and whether another node has another one.
    pub fn compare_lists(&self, replica: &Replica, other: Option<&str>) -> (u32, bool) {
        let (list, peers) = (checksum(&replica.members), self.peers.borrow());
        let peer = other.and_then(|name| peers.get(name));
        (list, peer.is_none_or(|peer| peer.list != list))
    }

    /// How things stand here. The other gets the list of members if it has another one.
    fn head(&self, replica: &Replica, other: Option<&str>, manner: Manner) -> Head {
        let (list, has_other) = self.compare_lists(replica, other);
        Head {
            from: self.options.name.clone(),
            origin: replica.origin,
            standing: replica.standing.clone(),
            is_returning: replica.before.is_some(),
            clock_ms: self.now_ms(),
            list,
            members: manner.list.or_else(|| has_other.then(|| replica.members.clone())),
            invites: manner.invites,
        }
    }

    /// Asks another node something, as of this state.
    pub async fn ask_as(
        &self,
        replica: &Replica,
        to: &Addressee,
        ask: Ask,
        manner: Manner,
    ) -> Result<Answer, String> {
        let limit = if ask == Ask::Hello { HELLO_LIMIT } else { LIMIT };
        let sealed = self.seal(replica, to, ask, manner)?;
        self.ask_sealed(to, sealed, limit).await
    }

    /// A question as it travels.
    pub fn seal(
        &self,
        replica: &Replica,
        to: &Addressee,
        ask: Ask,
        manner: Manner,
    ) -> Result<Bytes, String> {
        let question = Question { head: self.head(replica, to.name.as_deref(), manner), ask };
        wire::seal(self.options.secret.present(), &question).map_err(|error| error.to_string())
    }

    pub async fn ask_sealed(
        &self,
        to: &Addressee,
        sealed: Bytes,
        limit: Duration,
    ) -> Result<Answer, String> {
        self.around.metrics.replica_sent_bytes.inc_by(sealed.len() as u64);
        let asked = timeout(limit, self.around.courier.ask(&to.address, sealed)).await;
        let answer = asked.unwrap_or_else(|_| Err("no answer in time".into())).and_then(|bytes| {
            self.around.metrics.replica_received_bytes.inc_by(bytes.len() as u64);
            wire::open::<Answer>(&self.options.secret, &bytes).map_err(|error| error.to_string())
        });
        let answer = match answer {
            Ok((answer, _)) => answer,
            Err(reason) => {
                if let Some(name) = &to.name
                    && let Some(peer) = self.peers.borrow_mut().get_mut(name)
                    && std::mem::replace(&mut peer.answers, false)
                {
                    self.stirred.send_replace(());
                }
                return Err(reason);
            }
        };
        self.hear(&answer.head, None).await?;
        Ok(answer)
    }

    /// The same, as of now.
    pub async fn ask(&self, to: &Addressee, ask: Ask) -> Result<Answer, String> {
        let (_, replica) = self.state()?;
        self.ask_as(&replica, to, ask, Manner::default()).await
    }

    /// Heeds what another node says of itself. Returns whether it is a member: data are taken from no others.
    async fn hear(&self, head: &Head, from: Option<IpAddr>) -> Result<bool, String> {
        let (_, replica) = self.state()?;
        if head.from == self.options.name {
            if let Some(from) = from.filter(|_| head.origin != replica.origin) {
                self.note_namesake(from);
            }
            return Ok(false);
        }
        if self.is_leaving.get() || replica.is_apart && !head.invites {
            return Ok(false);
        }
        let members = self.meet(&replica, head, from).await;
        if members != replica.members || head.standing != replica.standing {
            self.stirred.send_replace(());
        }
        if !members.has(&head.from) {
            return Ok(false);
        }
        self.peers.borrow_mut().note(head, self.now_ms());
        self.news.notify_one();
        if head.is_returning || replica.before.is_some() {
            return Ok(true);
        }
        if let Agreement::Forget(_) | Agreement::Return = agree(&replica.standing, &head.standing) {
            self.try_step(self.taking(head.standing.clone(), Vec::new(), Knowledge::Same)).await;
            if self.state()?.1.before.is_some() {
                self.around.metrics.replica_returns.inc();
                log::info!(
                    "deletions were missed that {} has forgotten: all is compared",
                    head.from
                );
            }
        }
        Ok(true)
    }

    /// Answers another node's question.
    pub async fn answer(
        &self,
        question: &Bytes,
        from: Option<IpAddr>,
    ) -> Result<Bytes, RequestError> {
        let refused = |detail: String| RequestError::Refused { detail };
        let (Question { head, ask }, proven) = wire::open(&self.options.secret, question)
            .map_err(|error| refused(error.to_string()))?;
        let is_member = self.hear(&head, from).await.map_err(not_ready)?;
        let (_, replica) = self.state().map_err(not_ready)?;
        if replica.is_apart {
            return Err(not_ready("this node has left its cluster, and is alone".into()));
        }
        let (name, told) = (head.from.clone(), self.tell(head, ask, is_member));
        let (replica, told) = told.await.map_err(|detail| RequestError::Storage { detail })?;
        let answer = Answer { head: self.head(&replica, Some(&name), Manner::default()), told };
        wire::seal(proven, &answer).map_err(|error| refused(error.to_string()))
    }

    /// What is answered, and what the node knew then.
    async fn tell(
        &self,
        head: Head,
        ask: Ask,
        is_member: bool,
    ) -> Result<(Rc<Replica>, Told), String> {
        let take = |there, records, knows| self.try_step(self.taking(there, records, knows));
        match ask {
            Ask::Stream { origin, after, through, records } if is_member => {
                take(head.standing.clone(), records, Knowledge::Stream { origin, after, through })
                    .await;
            }
            Ask::Mend { after, to, records } if is_member => {
                if !records.is_empty() {
                    take(head.standing.clone(), records, Knowledge::Same).await;
                }
                let (state, replica) = self.state()?;
                let records = self.between(&state, &replica, &after, &to)?;
                return Ok((replica, Told::Piece { records, to }));
            }
            Ask::Leave if is_member => {
                self.leave().await.map_err(|error| error.to_string())?;
            }
            Ask::Walk { after, before, most_bytes } if is_member => {
                let (state, replica) = self.state()?;
                let bytes = most_bytes.clamp(1, self.options.piece_bytes);
                let told =
                    look(&state, &replica, &head, after, before, Limits { bytes, ..self.piece() })
                        .map_err(unreadable)?;
                return Ok((replica, told));
            }
            Ask::Compare { after, sums } if is_member => {
                let (state, replica) = self.state()?;
                let (mut from, mut differ) = (after, Vec::new());
                for (number, sum) in sums.into_iter().enumerate() {
                    if state.sum(&replica, &from, &sum.to).map_err(unreadable)? != sum.sum {
                        differ.push(number as u32);
                    }
                    from = sum.to;
                }
                return Ok((replica, Told::Differ(differ)));
            }
            _ => {}
        }
        Ok((self.state()?.1, Told::Standing))
    }
}

/// A piece of a walk, if there is one to give: not while this node returns itself, nor to one that has forgotten other
/// deletions, unless it returns for that reason.
fn look(
    state: &KvSnapshot,
    replica: &Replica,
    head: &Head,
    after: Option<Key>,
    before: Option<Vector>,
    limits: Limits,
) -> Result<Told, StorageError> {
    let found = match before {
        _ if replica.before.is_some() => return Ok(Told::Standing),
        Some(before) => state.everything(replica, &after, &before, limits)?,
        None if agree(&replica.standing, &head.standing) == Agreement::Same => {
            state.beyond(replica, &after, &head.standing.vector, limits)?
        }
        None => return Ok(Told::Standing),
    };
    Ok(Told::Piece { records: found.records, to: found.to })
}
