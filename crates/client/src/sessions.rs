//! Idempotency keys for writes: `Idempotency-Key: <session>:<sequence>`.
//!
//! The store keeps the result of each session's latest sequence number, returns it for a retry, and rejects lower
//! numbers. A session can therefore have only one write in flight (Raft dissertation, section 6.3). Concurrent writes
//! each borrow a session from a pool. The pool grows only to the peak concurrency, which keeps the store's session
//! table small.
//!
//! An abandoned write (timed out, or its future dropped) may still be in flight when the session's next write is sent.
//! It is applied either before that write or never, because afterwards its sequence number is too low. The next write
//! thus fences the abandoned one.

use std::sync::{Mutex, MutexGuard, PoisonError};

pub struct SessionPool {
    seed: u128,
    pool: Mutex<Pool>,
}

#[derive(Default)]
struct Pool {
    free: Vec<Session>,
    created: u64,
}

struct Session {
    number: u64,
    last_sequence: u64,
}

/// A session borrowed for one write. It returns to the pool when dropped.
pub struct SessionGuard<'a> {
    sessions: &'a SessionPool,
    session: Session,
}

impl SessionPool {
    pub fn new(seed: u128) -> SessionPool {
        SessionPool { seed, pool: Mutex::default() }
    }

    /// Borrows a session and allocates its next sequence number.
    pub fn acquire(&self) -> SessionGuard<'_> {
        let mut pool = self.lock();
        let mut session = pool.free.pop().unwrap_or_else(|| {
            pool.created += 1;
            Session { number: pool.created, last_sequence: 0 }
        });
        session.last_sequence += 1;
        SessionGuard { sessions: self, session }
    }

    fn lock(&self) -> MutexGuard<'_, Pool> {
        self.pool.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SessionGuard<'_> {
    /// Returns the header value, which is the same for every attempt of this write.
    pub fn idempotency_key(&self) -> String {
        let Session { number, last_sequence } = self.session;
        format!("{:032x}-{number}:{last_sequence}", self.sessions.seed)
    }
}

impl Drop for SessionGuard<'_> {
    fn drop(&mut self) {
        let Session { number, last_sequence } = self.session;
        self.sessions.lock().free.push(Session { number, last_sequence });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sequential_writes_share_a_session() {
        let sessions = SessionPool::new(0xc0);
        let name = format!("{:032x}", 0xc0);
        let first = sessions.acquire();
        let second = sessions.acquire();
        assert_eq!(first.idempotency_key(), format!("{name}-1:1"));
        assert_eq!(second.idempotency_key(), format!("{name}-2:1"));
        drop(first);
        assert_eq!(sessions.acquire().idempotency_key(), format!("{name}-1:2"));
        assert_eq!(sessions.acquire().idempotency_key(), format!("{name}-1:3"));
    }
}
