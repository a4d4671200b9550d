//! Starts the actors of the continuous backup.

use std::sync::Arc;

use actix::Addr;

use super::arbiters::start_actor;
use super::startup::Startup;
use crate::actors::backup::{Archive, Restorer, Uploader};
use crate::actors::raft::actor::RaftActor;
use crate::actors::raft::context::Context;

impl Startup {
    pub(super) fn start_backup(
        &mut self,
        context: &Arc<Context>,
        raft: &Addr<RaftActor>,
    ) -> Option<(Addr<Uploader>, Addr<Restorer>)> {
        let protection = &self.start.protection;
        let (options, context) = (protection.backup.clone()?, context.clone());
        let archive = Archive { location: options.location.clone(), keys: protection.keys.clone() };
        let restorer = Restorer::new(
            context.clone(),
            archive.clone(),
            self.env.disk.clone(),
            raft.clone(),
            self.start.compression,
            options.settings.restore_if_empty,
        );
        let (threads, arbiters) = (&self.options.threads, &mut self.arbiters);
        let own = restorer.clone();
        let uploader = start_actor(threads, arbiters, c"backup", || {
            Uploader::new(context, archive, options, own)
        });
        Some((uploader, start_actor(threads, arbiters, c"restore", || restorer)))
    }
}
