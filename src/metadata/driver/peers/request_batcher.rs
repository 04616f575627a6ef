//! Batches small requests to another broker: all items that are submitted while a batch is waiting to be sent go into one request.
//!
//! Only a few requests per broker are in flight at a time, so that their connections can be reused. No task owns a batch: one of the waiting callers
//! sends it, and if that caller is canceled, the next one sends it again. Requests must therefore be safe to repeat.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{OnceCell, Semaphore};

use super::broker_pool::IDLE;
use dohle_base::types::NodeId;

/// The maximum number of items per batched request.
const MAX_QUESTIONS: usize = 500;

#[derive(Debug)]
struct Request<Q, A> {
    questions: Mutex<Vec<Q>>,
    answers: OnceCell<Vec<A>>,
}

/// The requests for one broker.
#[derive(Debug)]
struct BrokerQueue<K, Q, A> {
    turns: Arc<Semaphore>,
    /// The batches that still accept items, by batching key.
    open: HashMap<K, Weak<Request<Q, A>>>,
}

#[derive(Debug)]
pub struct RequestBatcher<K, Q, A>(Mutex<HashMap<NodeId, BrokerQueue<K, Q, A>>>);

impl<K, Q, A> Default for RequestBatcher<K, Q, A> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Clone + Eq + Hash, Q: Clone, A: Clone> RequestBatcher<K, Q, A> {
    /// Submits one item and waits for its result. `send` sends a batch of items of one kind, and returns their results in order. Returns `None` if
    /// `send` returns no result for this item.
    pub async fn submit<F: Future<Output = Vec<A>>>(
        &self,
        to: NodeId,
        kind: K,
        question: Q,
        send: impl FnOnce(Vec<Q>) -> F,
    ) -> Option<A> {
        let (request, at, turns) = self.join(to, &kind, question);
        let (request, kind) = (&request, &kind);
        let answers = request.answers.get_or_init(move || async move {
            // Yield, so that a caller with many partitions can add the others to this batch.
            tokio::task::yield_now().await;
            let _turn = turns.acquire().await;
            send(self.close(to, kind, request)).await
        });
        answers.await.get(at).cloned()
    }

    /// Adds the item to a batch. Returns the batch, the item's index in it, and the semaphore to wait on.
    fn join(&self, to: NodeId, kind: &K, question: Q) -> Joined<Q, A> {
        let mut ways = self.0.lock();
        let way = ways.entry(to).or_insert_with(|| BrokerQueue {
            turns: Arc::new(Semaphore::new(IDLE)),
            open: HashMap::new(),
        });
        let open = way.open.get(kind).and_then(Weak::upgrade);
        let open = open.filter(|open| open.questions.lock().len() < MAX_QUESTIONS);
        let request = open.unwrap_or_else(|| {
            // Remove the requests that all callers have abandoned.
            if way.open.len() == way.open.capacity() {
                way.open.retain(|_, open| open.strong_count() > 0);
            }
            let request = Arc::new(Request {
                questions: Mutex::default(),
                answers: OnceCell::new(),
            });
            way.open.insert(kind.clone(), Arc::downgrade(&request));
            request
        });
        let at = {
            let mut questions = request.questions.lock();
            questions.push(question);
            questions.len() - 1
        };
        (request, at, Arc::clone(&way.turns))
    }

    fn close(&self, to: NodeId, kind: &K, request: &Arc<Request<Q, A>>) -> Vec<Q> {
        let is_this = |open: &Weak<Request<Q, A>>| open.as_ptr() == Arc::as_ptr(request);
        if let Some(way) = self.0.lock().get_mut(&to)
            && way.open.get(kind).is_some_and(is_this)
        {
            way.open.remove(kind);
        }
        request.questions.lock().clone()
    }
}

type Joined<Q, A> = (Arc<Request<Q, A>>, usize, Arc<Semaphore>);

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::future::join_all;
    use tokio::time::{Instant, sleep, timeout};

    use super::*;

    const TAKES: Duration = Duration::from_millis(10);

    /// A fake broker that doubles numbers, and records the size of each request.
    #[derive(Default)]
    struct Doubler {
        gathered: RequestBatcher<usize, usize, usize>,
        requests: Mutex<Vec<usize>>,
    }

    impl Doubler {
        async fn submit(&self, to: i32, kind: usize, number: usize) -> Option<usize> {
            let send = |numbers: Vec<usize>| async move {
                self.requests.lock().push(numbers.len());
                sleep(TAKES).await;
                numbers.iter().map(|number| 2 * number).collect()
            };
            self.gathered.submit(NodeId(to), kind, number, send).await
        }
    }

    #[tokio::test(start_paused = true)]
    async fn many_questions_take_few_requests_and_each_gets_its_own_answer() {
        let doubler = Doubler::default();
        let answers = join_all((0..1_200).map(|number| doubler.submit(1, 0, number))).await;
        assert!(
            answers
                .into_iter()
                .eq((0..1_200).map(|entry| Some(2 * entry)))
        );
        let requests = doubler.requests.lock();
        assert!(requests.len() <= 2 * IDLE, "{requests:?}");
        assert!(requests.iter().all(|size| *size <= MAX_QUESTIONS));
        assert_eq!(requests.iter().sum::<usize>(), 1_200);
    }

    #[tokio::test(start_paused = true)]
    async fn requests_take_turns_at_their_own_broker_only() {
        let (doubler, started) = (Doubler::default(), Instant::now());
        let busy = join_all((0..3 * IDLE).map(|kind| doubler.submit(1, kind, 1)));
        let other = async {
            doubler.submit(2, 0, 1).await;
            started.elapsed()
        };
        let (_, other_took) = tokio::join!(busy, other);
        assert_eq!((started.elapsed(), other_took), (3 * TAKES, TAKES));
    }

    #[tokio::test(start_paused = true)]
    async fn a_cancelled_caller_does_not_block_other_callers() {
        let doubler = Doubler::default();
        let impatient = timeout(TAKES / 2, doubler.submit(1, 0, 1));
        let (gave_up, answer) = tokio::join!(biased; impatient, doubler.submit(1, 0, 2));
        assert!(gave_up.is_err());
        assert_eq!(answer, Some(4));
    }
}
