//! Streams over loopback.

use std::io::{ErrorKind, IoSlice};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use monoio::net::{TcpListener, TcpStream};
use rustls::pki_types::{PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore, ServerConfig};

use super::{Stream, Writer, tls_error};

const TIMEOUT: Duration = Duration::from_secs(600);

fn run(test: impl Future<Output = ()>) {
    let builder = monoio::RuntimeBuilder::<monoio::FusionDriver>::new();
    builder.enable_timer().build().unwrap().block_on(test);
}

#[expect(
    deprecated,
    reason = "the provider of the broker is in a crate above this one"
)]
fn configs() -> (Arc<ClientConfig>, Arc<ServerConfig>) {
    let made = rcgen::generate_simple_self_signed(["gateway".to_owned()]).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(made.cert.der().clone()).unwrap();
    let client = ClientConfig::builder().with_root_certificates(roots);
    let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
    let server = ServerConfig::builder().with_no_client_auth();
    let server = server.with_single_cert(vec![made.cert.der().clone()], key);
    (client.with_no_client_auth().into(), server.unwrap().into())
}

async fn plain_pair() -> (Stream, Stream) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let (client, server) = monoio::join!(TcpStream::connect(address), listener.accept());
    (Stream::new(client.unwrap()), Stream::new(server.unwrap().0))
}

async fn tls_pair(name: &'static str) -> [(Stream, std::io::Result<()>); 2] {
    let (mut client, mut server) = plain_pair().await;
    let (client_config, server_config) = configs();
    let name = ServerName::try_from(name).unwrap();
    let (connected, accepted) = monoio::join!(
        client.connect_tls(client_config, name, TIMEOUT),
        server.accept_tls(server_config, TIMEOUT)
    );
    [(client, connected), (server, accepted)]
}

/// Sends as the servers do, and returns how often the socket was full.
async fn send(mut writer: Writer, mut bytes: Bytes) -> usize {
    let mut waits = 0;
    while !bytes.is_empty() {
        let (head, tail) = bytes.split_at(bytes.len().min(7));
        let count = match writer.try_send(&[IoSlice::new(head), IoSlice::new(tail)]) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                waits += 1;
                // Fewer bytes than were offered before.
                writer.write(bytes.slice(..head.len())).await.0.unwrap()
            }
            other => other.unwrap(),
        };
        bytes.advance(count);
    }
    waits
}

#[test]
fn bytes_arrive_in_order_through_a_full_socket() {
    run(async {
        let [(client, connected), (server, accepted)] = tls_pair("gateway").await;
        connected.and(accepted).unwrap();
        assert!(client.peer_certificates().len() == 1 && server.peer_certificates().is_empty());
        let (plain_client, plain_server) = plain_pair().await;
        let sent: Bytes = (0..3_u32 << 20).flat_map(u32::to_le_bytes).collect();
        for (from, mut to, is_tls) in [(client, server, true), (plain_client, plain_server, false)]
        {
            let sending = monoio::spawn(send(from.writer, sent.clone()));
            let mut received = Vec::new();
            for size in [1, 4, 1000, 20_000, 1 << 20].into_iter().cycle() {
                let buffer = vec![0; size.min(sent.len() - received.len())];
                if buffer.is_empty() {
                    break;
                }
                received.extend(to.reader.read_exact(buffer, drop).await.unwrap());
            }
            assert!(received == sent);
            assert!(sending.await > 0, "the socket was never full");
            assert_eq!(to.reader.read(vec![0; 1]).await.0.unwrap(), 0);
            assert_eq!(to.reader.take_overhead().1 > 0, is_tls);
        }
    });
}

#[test]
fn a_splitter_sees_each_byte_once_through_a_full_socket() {
    run(async {
        let [(mut client, connected), (server, accepted)] = tls_pair("gateway").await;
        connected.and(accepted).unwrap();
        let sent: Bytes = (0..3_u32 << 20).flat_map(u32::to_le_bytes).collect();
        let mut unseen = sent.clone();
        server
            .writer
            .split_tls_records(move |front, offered_bytes| {
                assert!(!front.is_empty() && front.len() <= offered_bytes);
                assert!(unseen.starts_with(front));
                unseen.advance(offered_bytes.min(1000));
                offered_bytes.min(1000)
            });
        let sending = monoio::spawn(send(server.writer, sent.clone()));
        let received = client.reader.read_exact(vec![0; sent.len()], drop).await;
        assert!(received.unwrap() == sent);
        assert!(sending.await > 0, "the socket was never full");
        // TLS 1.3 adds 22 bytes to each record.
        assert!(client.reader.take_overhead().1 * 1000 >= 22 * sent.len() as u64);
    });
}

#[test]
fn both_sides_learn_that_the_name_is_wrong() {
    run(async {
        let [(_client, connected), (_server, accepted)] = tls_pair("another").await;
        let (connected, accepted) = (connected.unwrap_err(), accepted.unwrap_err());
        let errors = (tls_error(&connected), tls_error(&accepted));
        assert!(matches!(
            errors.0,
            Some(rustls::Error::InvalidCertificate(_))
        ));
        assert!(matches!(errors.1, Some(rustls::Error::AlertReceived(_))));
    });
}

#[test]
fn a_silent_client_is_disconnected_at_the_timeout() {
    run(async {
        let (mut client, mut server) = plain_pair().await;
        let accepted = server.accept_tls(configs().1, Duration::from_millis(10));
        assert_eq!(accepted.await.unwrap_err().kind(), ErrorKind::TimedOut);
        assert_eq!(client.reader.read(vec![0; 1]).await.0.unwrap(), 0);
    });
}
