//! Results of handlers that may have to wait.

use odradek_node::world::BoxFuture;

/// The result of a handler, now or later.
pub enum HandlerOutcome<T> {
    Done(T),
    /// The requests that `order` names may start meanwhile.
    Waiting(BoxFuture<T>),
    /// No later request starts before it completes, and it is never given up.
    Ordered(BoxFuture<HandlerOutcome<T>>),
}

impl<T: Send + 'static> HandlerOutcome<T> {
    pub fn map<U: Send + 'static>(self, change: impl FnOnce(T) -> U + Send + 'static) -> HandlerOutcome<U> {
        match self {
            Self::Done(value) => HandlerOutcome::Done(change(value)),
            Self::Waiting(future) => HandlerOutcome::Waiting(Box::pin(async move { change(future.await) })),
            Self::Ordered(future) => HandlerOutcome::Ordered(Box::pin(async move { future.await.map(change) })),
        }
    }

    pub async fn wait(mut self) -> T {
        loop {
            self = match self {
                Self::Done(value) => return value,
                Self::Waiting(future) => return future.await,
                Self::Ordered(future) => future.await,
            };
        }
    }

    pub fn waiting(future: impl Future<Output = T> + Send + 'static) -> Self {
        Self::Waiting(Box::pin(future))
    }
}

impl<T> From<odradek_broker_replica::Outcome<T>> for HandlerOutcome<T> {
    fn from(outcome: odradek_broker_replica::Outcome<T>) -> Self {
        match outcome {
            odradek_broker_replica::Outcome::Done(value) => Self::Done(value),
            odradek_broker_replica::Outcome::Waiting(future) => Self::Waiting(future),
        }
    }
}
