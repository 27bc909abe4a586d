//! Sends a program in compressed frames. Each stands alone, so a broken transfer continues after the last whole one.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};

use super::files::copy;

const FRAME_BYTES: usize = 1 << 20;

/// Higher levels would make a small board slower than a mobile link.
const LEVEL: i32 = 6;

async fn read(from: impl AsyncRead + Unpin, most: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    copy(from.take(most as u64), &mut bytes).await?;
    Ok(bytes)
}

pub(super) async fn send(
    mut from: impl AsyncRead + Unpin,
    to: &mut (impl AsyncWrite + Unpin),
) -> io::Result<()> {
    loop {
        let plain = read(&mut from, FRAME_BYTES).await?;
        if plain.is_empty() {
            return Ok(());
        }
        let frame =
            tokio::task::spawn_blocking(move || zstd::bulk::compress(&plain, LEVEL)).await??;
        let length = u32::try_from(frame.len()).map_err(io::Error::other)?;
        copy(length.to_be_bytes().chain(&frame[..]), to).await?;
    }
}

pub(super) async fn receive(
    mut from: impl AsyncRead + Unpin,
    to: &mut (impl AsyncWrite + Unpin),
    mut missing: u64,
) -> io::Result<()> {
    while missing > 0 {
        let length = read(&mut from, 4).await?.as_slice().read_u32().await? as usize;
        let plain = zstd::bulk::decompress(
            &read(&mut from, length.min(2 * FRAME_BYTES)).await?,
            FRAME_BYTES,
        )?;
        if plain.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        missing -= copy(plain.take(missing), to).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_broken_transfer_continues_after_its_last_whole_frame() {
        let program = b"a program ".repeat(FRAME_BYTES / 4);
        let (mut wire, mut file) = (Vec::new(), Vec::new());
        send(&program[..], &mut wire).await.unwrap();
        assert!(wire.len() < program.len() / 10);
        receive(&wire[..wire.len() - 1], &mut file, program.len() as u64)
            .await
            .unwrap_err();
        assert_eq!(file.len(), 2 * FRAME_BYTES);
        let rest = &program[file.len()..];
        wire.clear();
        send(rest, &mut wire).await.unwrap();
        receive(&wire[..], &mut file, rest.len() as u64)
            .await
            .unwrap();
        assert!(file == program);
    }

    #[tokio::test]
    async fn empty_and_oversized_frames_are_refused() {
        for size in [0, FRAME_BYTES + 1] {
            let frame = zstd::bulk::compress(&vec![0; size], LEVEL).unwrap();
            let wire = [&(frame.len() as u32).to_be_bytes()[..], &frame].concat();
            let mut file = Vec::new();
            assert!(receive(&wire[..], &mut file, 9).await.is_err() && file.is_empty());
        }
    }
}
