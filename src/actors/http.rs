//! The HTTP actor, which holds the running HTTP server and drains it on shutdown.
//!
//! It knows no routes. The layer above builds the server and the binary passes it in, so that imports point only
//! downwards.

use actix::prelude::*;
use actix_web::dev::ServerHandle;

use super::messages::internal::Close;

/// The owner of the HTTP server's handle.
pub struct HttpActor {
    server: ServerHandle,
}

impl HttpActor {
    pub fn new(server: ServerHandle) -> HttpActor {
        HttpActor { server }
    }
}

impl Actor for HttpActor {
    type Context = Context<Self>;
}

impl Handler<Close> for HttpActor {
    type Result = ResponseActFuture<Self, ()>;

    /// Stops accepting connections, and finishes the requests in flight within the server's shutdown timeout.
    fn handle(&mut self, _: Close, _: &mut Self::Context) -> Self::Result {
        let draining = self.server.stop(true).into_actor(self);
        Box::pin(draining.map(|(), _, ctx| ctx.stop()))
    }
}
