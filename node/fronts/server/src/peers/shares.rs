//! Serves peer requests concurrently and fairly, so that one peer cannot starve the others.
//!
//! A peer gets at most a quarter of the concurrency limit and a quarter of the queue. Its further requests are skipped
//! until one of its running requests ends.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use dunlin_state::model::NodeId;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// A peer may use at most `1 / PARTS` of a pool.
const PARTS: usize = 4;

/// Limits on running and waiting requests, shared by all peers.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pool {
    pub(crate) at_once: usize,
    pub(crate) waiting: usize,
}

pub(crate) trait Wanted {
    /// The requesting peer; `None` for this node itself, which has no limit.
    fn by(&self) -> Option<NodeId>;
}

impl Pool {
    /// Serves requests until `stop` is cancelled or the channel closes, then returns those still running. A request
    /// beyond its peer's share is dropped, and dropping it must notify the peer.
    pub(crate) async fn serve<T: Wanted, W: Future<Output = ()> + Send + 'static>(
        self,
        arriving: &mut mpsc::Receiver<T>,
        begin: impl Fn(T) -> W,
        stop: &CancellationToken,
    ) -> JoinSet<()> {
        let mut line = Line::new(self);
        let mut served = JoinSet::new();
        loop {
            while served.len() < self.at_once
                && let Some((wanted, place)) = line.next()
            {
                let work = begin(wanted);
                served.spawn(async move {
                    work.await;
                    drop(place);
                });
            }
            tokio::select! {
                () = stop.cancelled() => break,
                Some(_done) = served.join_next() => {}
                arrived = arriving.recv(), if line.has_room() => match arrived {
                    Some(wanted) => line.join(wanted),
                    None => break,
                },
            }
        }
        served
    }
}

struct Line<T> {
    pool: Pool,
    waiting: VecDeque<T>,
    /// Peers being served; each of their requests holds a clone.
    places: BTreeMap<NodeId, Place>,
}

/// A permit that is dropped with its request, even on a panic.
type Place = Arc<()>;

impl<T: Wanted> Line<T> {
    fn new(pool: Pool) -> Self {
        Self {
            pool,
            waiting: VecDeque::new(),
            places: BTreeMap::new(),
        }
    }

    fn has_room(&self) -> bool {
        self.waiting.len() < self.pool.waiting
    }

    fn join(&mut self, wanted: T) {
        let by = wanted.by();
        let of_same = self.waiting.iter().filter(|other| other.by() == by).count();
        if by.is_some() && of_same >= self.pool.waiting / PARTS {
            tracing::debug!(?by, "a peer sends too many requests at a time");
            return;
        }
        self.waiting.push_back(wanted);
    }

    /// The first request from a peer that is below its limit.
    fn next(&mut self) -> Option<(T, Option<Place>)> {
        self.places.retain(|_, place| Arc::strong_count(place) > 1);
        let most = self.pool.at_once / PARTS;
        let has_place = |wanted: &T| {
            let places = wanted.by().and_then(|peer| self.places.get(&peer));
            places.is_none_or(|place| Arc::strong_count(place) - 1 < most)
        };
        let at = self.waiting.iter().position(has_place)?;
        let wanted = self.waiting.remove(at)?;
        let peer = wanted.by();
        let place = peer.map(|peer| Arc::clone(self.places.entry(peer).or_default()));
        Some((wanted, place))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use tokio::sync::oneshot;
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    struct Question {
        by: Option<NodeId>,
        /// Dropping it notifies the requester.
        _reply: oneshot::Sender<()>,
    }

    impl Question {
        fn new(by: Option<NodeId>) -> (Self, oneshot::Receiver<()>) {
            let (_reply, answer) = oneshot::channel();
            (Self { by, _reply }, answer)
        }
    }

    impl Wanted for Question {
        fn by(&self) -> Option<NodeId> {
            self.by
        }
    }

    fn peer(number: u8) -> Option<NodeId> {
        Some(NodeId::from_bytes([number; 32]))
    }

    /// One peer floods the pool with requests that never finish, then a second peer sends one. Once that has started,
    /// returns how many of the first peer's requests are running and how many are queued.
    pub(crate) async fn flood(pool: Pool) -> (usize, usize) {
        let all = pool.at_once + pool.waiting + 10;
        let (ask, mut arriving) = mpsc::channel(all + 1);
        let mut answers = Vec::new();
        for number in std::iter::repeat_n(1, all).chain([2]) {
            let (question, answer) = Question::new(peer(number));
            ask.try_send(question).unwrap();
            answers.push(answer);
        }
        let (begun, mut begins) = mpsc::unbounded_channel();
        let begin = |question: Question| {
            begun.send(question.by).unwrap();
            async move {
                let _for_ever = question;
                std::future::pending().await
            }
        };
        let stop = CancellationToken::new();
        let course = async {
            let mut served = 0;
            while begins.recv().await.unwrap() == peer(1) {
                served += 1;
            }
            let states = answers.iter_mut().map(oneshot::Receiver::try_recv);
            let open = states.filter(|state| *state == Err(TryRecvError::Empty));
            let waiting = open.count() - served - 1;
            stop.cancel();
            (served, waiting)
        };
        tokio::join!(pool.serve(&mut arriving, begin, &stop), course).1
    }

    #[tokio::test]
    async fn what_was_passed_over_is_served_when_its_peer_has_a_place_again() {
        let pool = Pool {
            at_once: 4,
            waiting: 16,
        };
        let (ask, mut arriving) = mpsc::channel(16);
        for number in [1, 1, 1, 2] {
            ask.try_send(Question::new(peer(number)).0).unwrap();
        }
        let (begun, mut begins) = mpsc::unbounded_channel();
        let begin = |question: Question| {
            let (end, ended) = oneshot::channel::<()>();
            begun.send((question.by, end)).unwrap();
            async move {
                if ended.await.is_err() {
                    panic!("a place is given back whatever happens");
                }
            }
        };
        let stop = CancellationToken::new();
        let course = async {
            let mut next = async || begins.recv().await.unwrap();
            let (first, end) = next().await;
            let (second, _goes_on) = next().await;
            assert_eq!((first, second), (peer(1), peer(2)));
            end.send(()).unwrap();
            let (third, end) = next().await;
            assert_eq!(third, peer(1));
            drop(end);
            assert_eq!(next().await.0, peer(1));
            stop.cancel();
        };
        tokio::join!(pool.serve(&mut arriving, begin, &stop), course);
    }

    #[test]
    fn this_node_itself_may_have_all_places() {
        let pool = Pool {
            at_once: 4,
            waiting: 16,
        };
        let mut line = Line::new(pool);
        for _ in 0..16 {
            line.join(Question::new(None).0);
        }
        assert!(!line.has_room());
        let served = std::iter::from_fn(|| line.next());
        assert_eq!(served.count(), 16);
    }
}
