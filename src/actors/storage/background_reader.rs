//! The actor that runs the steps of a warm-up, so that they wait neither for applying nor for a checkpoint.

use actix::prelude::*;

use crate::actors::messages::internal::Close;

pub struct BackgroundReader;

/// A short step that reads the store.
pub(super) struct ReadStore<T>(pub Box<dyn FnOnce() -> T + Send>);

impl<T: 'static> Message for ReadStore<T> {
    type Result = T;
}

impl Actor for BackgroundReader {
    type Context = Context<Self>;
}

impl<T: 'static> Handler<ReadStore<T>> for BackgroundReader {
    type Result = MessageResult<ReadStore<T>>;

    fn handle(&mut self, ReadStore(read): ReadStore<T>, _: &mut Self::Context) -> Self::Result {
        MessageResult(read())
    }
}

impl Handler<Close> for BackgroundReader {
    type Result = ();

    fn handle(&mut self, _: Close, ctx: &mut Self::Context) {
        ctx.stop();
    }
}
