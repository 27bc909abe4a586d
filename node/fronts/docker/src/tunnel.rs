//! Docker's API inside Dunlin's, for contexts: Docker's clients cannot check the cluster's certificates.

use bytes::BytesMut;
use dunlin_api::{ExecFrame, MAX_FRAME, PING_EVERY, op};
use dunlin_base::streams::relay::Input;
use dunlin_base::{Answer, ByteStream, Upload};
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex, split};
use tokio::time::timeout;

use crate::Docker;
use crate::connection::{self, Access, Origin};
use crate::exchange::produce;

#[expect(clippy::unused_async, reason = "the router awaits every operation")]
pub async fn carry(front: &Docker, call: Upload<op::DockerApi>) -> Answer<ByteStream> {
    let (near, far) = duplex(MAX_FRAME);
    let ((mut from, mut to), mut input) = (split(near), Input::from(call.body));
    let access = Access {
        caller: call.caller,
        origin: Origin::Client,
        has_engine: false,
    };
    let served = connection::serve(front.clone(), access, Box::new(far));
    Ok(produce(async move |sink| {
        let feeding = async {
            while let Ok(Some(frame)) = input.next().await {
                let _unread = match frame {
                    ExecFrame::Input(bytes) => to.write_all(&bytes).await,
                    ExecFrame::InputEnd => to.shutdown().await,
                    _ => Ok(()),
                };
            }
        };
        let printing = async {
            loop {
                let mut piece = BytesMut::with_capacity(MAX_FRAME);
                match timeout(PING_EVERY, from.read_buf(&mut piece)).await {
                    Ok(Ok(1..)) => sink.send(ExecFrame::Output(piece.freeze()).encode()).await,
                    Ok(_) => break sink.send(ExecFrame::Exit(0).encode()).await,
                    Err(_silent) => sink.send(ExecFrame::Ping.encode()).await,
                }
            }
            // The client closes first. Otherwise its unread input could reset the connection, and lose the last frames.
            tokio::time::sleep(dunlin_api::SILENCE).await;
        };
        tokio::select! {
            () = feeding => {}
            _ = futures::future::join(served, printing) => {}
        }
        Ok(())
    }))
}
