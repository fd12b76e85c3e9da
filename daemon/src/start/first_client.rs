//! The first client of a broker is the broker itself.
//!
//! What it is        one connection and one ApiVersions request, after the code of the start was
//!                   let go: it brings back what every connection needs, so that neither the first
//!                   real client waits for a slow card, nor an idle gateway looks smaller than it
//!                   is.
//! What it is not    a check: `/readyz` tells what is wrong.

use std::net::SocketAddr;
use std::time::Duration;

use runtime::sys::memory;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tracing::debug;

/// After this time what the rooms do first, such as opening topics of their own, is done.
const FIRST_WORK: Duration = Duration::from_millis(300);

/// Longest time for the answer.
const TIMEOUT: Duration = Duration::from_secs(10);

/// ApiVersions 0 with its length, correlation id 0 and no client id.
const API_VERSIONS_REQUEST: [u8; 14] = [0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 0, 0xff, 0xff];

/// Lets go of the code of the start, and asks the Kafka listener at `address` what it speaks.
pub(super) async fn settle(address: SocketAddr) {
    tokio::time::sleep(FIRST_WORK).await;
    memory::give_back_code();
    match tokio::time::timeout(TIMEOUT, greet(address)).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => debug!(%address, %error, "the broker does not reach itself"),
        Err(_elapsed) => debug!(%address, "the broker does not answer itself"),
    }
}

async fn greet(address: SocketAddr) -> std::io::Result<()> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(&API_VERSIONS_REQUEST).await?;
    stream.read_u32().await?;
    Ok(())
}
