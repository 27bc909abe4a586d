//! Two ledgers with channels in place of QUIC streams. The tests run on one thread, where [`settle`] is exact.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::FutureExt as _;
use tokio::io::AsyncReadExt as _;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::ledger::{MIN_WINDOW, WINDOW};
use crate::{Credit, Inflow, Ledger, Source};

const BUDGET: usize = 32 << 20;
const PIECE: usize = 16 << 10;
const QUEUE: usize = 1_024;

struct Channel(mpsc::Receiver<io::Result<Bytes>>);

impl Source for Channel {
    fn poll_pieces(
        &mut self,
        cx: &mut Context<'_>,
        take: impl FnMut(Bytes),
    ) -> Poll<io::Result<bool>> {
        let piece = ready!(self.0.poll_recv(cx)).transpose()?;
        Poll::Ready(Ok(piece.map(take).is_some()))
    }
}

struct Connection {
    writing: Arc<Ledger>,
    reading: Arc<Ledger>,
    reports: JoinSet<()>,
}

struct Writer {
    credit: Credit,
    to: mpsc::Sender<io::Result<Bytes>>,
}

/// Lets the other tasks finish what they can do.
async fn settle() {
    for _ in 0..20 {
        tokio::task::yield_now().await;
    }
}

impl Connection {
    fn without_reports() -> Self {
        Self {
            writing: Ledger::new(Handle::current(), BUDGET),
            reading: Ledger::new(Handle::current(), BUDGET),
            reports: JoinSet::new(),
        }
    }

    async fn new() -> Self {
        let mut this = Self::without_reports();
        let (to, from) = tokio::io::duplex(1 << 16);
        let reading = Arc::clone(&this.reading);
        let writing = Arc::clone(&this.writing);
        this.reports
            .spawn(async move { drop(reading.send_reports(to).await) });
        this.reports
            .spawn(async move { writing.follow_reports(from).await });
        settle().await;
        this
    }

    fn open(&self, number: u64) -> (Writer, Inflow<Channel>) {
        let (to, from) = mpsc::channel(QUEUE);
        let (credit, _) = self.writing.open(number, Channel(mpsc::channel(1).1));
        let (_, inflow) = self.reading.open(number, Channel(from));
        (Writer { credit, to }, inflow)
    }
}

impl Writer {
    fn room(&self) -> usize {
        let room = poll_fn(|cx| self.credit.poll_room(cx)).now_or_never();
        room.unwrap_or(0)
    }

    async fn write(&mut self, mut bytes: Bytes) {
        while !bytes.is_empty() {
            let room = poll_fn(|cx| self.credit.poll_room(cx)).await;
            let piece = bytes.split_to(room.min(bytes.len()));
            self.credit.spend(piece.len());
            self.to.send(Ok(piece)).await.unwrap();
        }
    }

    /// Writes until the credit ends, and returns how much.
    async fn fill(&mut self) -> usize {
        let mut total = 0;
        while let room @ 1.. = self.room().min(PIECE) {
            self.write(vec![7; room].into()).await;
            total += room;
            settle().await;
        }
        total
    }

    fn is_drained(&self) -> bool {
        self.to.capacity() == QUEUE
    }
}

/// Sends several windows in pieces of many sizes, and reads them in other sizes.
async fn carry(writer: &mut Writer, inflow: &mut Inflow<Channel>) {
    let sent: Bytes = (0..3 * WINDOW).map(|n| (n % 251) as u8).collect();
    let write = async {
        let mut rest = sent.clone();
        for size in [850, 40, 1, 1_400, 1_400, 9_000, 7].into_iter().cycle() {
            writer.write(rest.split_to(size.min(rest.len()))).await;
            if rest.is_empty() {
                break;
            }
        }
    };
    let mut got = vec![0; sent.len()];
    let read = async {
        for part in got.chunks_mut(5_000) {
            inflow.read_exact(part).await.unwrap();
        }
    };
    tokio::join!(write, read);
    assert!(got == sent, "other bytes arrived");
}

#[tokio::test]
async fn a_writer_stops_one_window_ahead_and_leaves_nothing_in_the_source() {
    let connection = Connection::new().await;
    let (mut writer, mut inflow) = connection.open(1);
    assert_eq!(writer.fill().await, WINDOW);
    assert!(writer.is_drained());
    inflow.read_exact(&mut vec![0; WINDOW]).await.unwrap();
    carry(&mut writer, &mut inflow).await;
}

#[tokio::test]
async fn unread_streams_keep_to_the_budget_and_stop_no_other() {
    let connection = Connection::new().await;
    let (mut writer, mut inflow) = connection.open(0);
    // Too little for a report, and more than the smallest window.
    writer.write(vec![7; 2 * MIN_WINDOW].into()).await;
    let mut first = vec![0; 2 * MIN_WINDOW];
    inflow.read_exact(&mut first).await.unwrap();
    let mut unread: Vec<_> = (1..=200).map(|number| connection.open(number)).collect();
    let mut held = 0;
    for (writer, _) in &mut unread {
        held += writer.fill().await;
        assert!(writer.is_drained());
    }
    assert!(held > BUDGET, "{held}");
    assert!(held < BUDGET + unread.len() * MIN_WINDOW, "{held}");
    assert_eq!(writer.room(), MIN_WINDOW);
    carry(&mut writer, &mut inflow).await;
    drop(unread);
    settle().await;
    assert_eq!(connection.open(201).0.room(), WINDOW);
}

#[tokio::test]
async fn a_writer_goes_on_when_its_reader_or_the_reports_end() {
    let mut connection = Connection::new().await;
    let (mut abandoned, inflow) = connection.open(1);
    let (mut cut_off, _unread) = connection.open(2);
    abandoned.fill().await;
    cut_off.fill().await;
    drop(inflow);
    assert!(abandoned.to.is_closed());
    poll_fn(|cx| abandoned.credit.poll_room(cx)).await;
    assert_eq!(cut_off.room(), 0);
    connection.reports.abort_all();
    poll_fn(|cx| cut_off.credit.poll_room(cx)).await;
}

#[tokio::test]
async fn a_peer_without_reports_is_held_up_by_its_source() {
    let connection = Connection::without_reports();
    let (mut writer, mut inflow) = connection.open(1);
    let pieces = 2 * WINDOW / PIECE;
    for _ in 0..pieces {
        writer.write(vec![7; PIECE].into()).await;
    }
    settle().await;
    let taken = pieces - (QUEUE - writer.to.capacity());
    assert_eq!(taken * PIECE, WINDOW + PIECE);
    inflow.read_exact(&mut vec![0; 2 * WINDOW]).await.unwrap();
}

#[tokio::test]
async fn an_error_follows_the_data_and_never_becomes_an_end() {
    let connection = Connection::new().await;
    let (mut writer, mut inflow) = connection.open(1);
    writer.write("last".into()).await;
    let reset = io::ErrorKind::ConnectionReset;
    writer.to.send(Err(reset.into())).await.unwrap();
    drop(writer);
    let mut got = Vec::new();
    for _ in 0..2 {
        let error = inflow.read_to_end(&mut got).await.unwrap_err();
        assert_eq!(error.kind(), reset);
        assert_eq!(got, b"last");
    }
}
