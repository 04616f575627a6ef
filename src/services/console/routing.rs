//! Replacements for axum's `get` and `post` that erase the type of the handler, to shorten the build.
//!
//! axum wraps each handler in a stack of generic services. The compiler emits that stack once per handler, and each of its trait
//! methods requires a proof that the handler's future is `Send`. Here, all handlers share one stack, and handlers with the same arguments
//! share the code that extracts them.

use std::sync::Arc;

use axum::extract::{FromRequest, Request, State};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{MethodFilter, MethodRouter, on};
use futures_util::future::BoxFuture;

use crate::state::ConsoleState;

pub(crate) type ResponseFuture = BoxFuture<'static, Response>;
type ErasedHandler = Arc<dyn Fn(ConsoleState, Request) -> ResponseFuture + Send + Sync>;

/// An `async fn` whose arguments are the extractors in the tuple `Args`.
pub(crate) trait Handler<Args>: Send + Sync + 'static {
    fn handle(&self, args: Args) -> ResponseFuture;
}

macro_rules! impl_handler {
    ($($arg:ident: $extractor:ident),+) => {
        impl<F, Fut, $($extractor),+> Handler<($($extractor,)+)> for F
        where
            F: Fn($($extractor),+) -> Fut + Send + Sync + 'static,
            Fut: Future<Output = Response> + Send + 'static,
        {
            fn handle(&self, ($($arg,)+): ($($extractor,)+)) -> ResponseFuture {
                Box::pin(self($($arg),+))
            }
        }
    };
}

impl_handler!(a: A);
impl_handler!(a: A, b: B);
impl_handler!(a: A, b: B, c: C);
impl_handler!(a: A, b: B, c: C, d: D);

pub(crate) fn get<Args, M>(handler: impl Handler<Args>) -> MethodRouter<ConsoleState>
where
    Args: FromRequest<ConsoleState, M> + Send + 'static,
    M: 'static,
{
    method_router(MethodFilter::GET, erase::<Args, M>(Arc::new(handler)))
}

pub(crate) fn post<Args, M>(handler: impl Handler<Args>) -> MethodRouter<ConsoleState>
where
    Args: FromRequest<ConsoleState, M> + Send + 'static,
    M: 'static,
{
    method_router(MethodFilter::POST, erase::<Args, M>(Arc::new(handler)))
}

fn erase<Args, M>(handler: Arc<dyn Handler<Args>>) -> ErasedHandler
where
    Args: FromRequest<ConsoleState, M> + Send + 'static,
    M: 'static,
{
    let erased = move |state: ConsoleState, request: Request| -> ResponseFuture {
        let handler = Arc::clone(&handler);
        Box::pin(async move {
            let response = match Args::from_request(request, &state).await {
                Ok(args) => (*handler).handle(args),
                Err(rejection) => return rejection.into_response(),
            };
            response.await
        })
    };
    Arc::new(erased)
}

fn method_router(method: MethodFilter, handler: ErasedHandler) -> MethodRouter<ConsoleState> {
    let serve = move |State(state): State<ConsoleState>, request: Request| handler(state, request);
    on(method, serve)
}
