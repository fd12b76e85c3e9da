//! Requests between nodes that have no shards yet, over real sockets.

use std::io::{self, ErrorKind};
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use daemon_config::HostPort;
use daemon_config::cluster::{ClusterConfig, ClusterSecrets};
use daemon_config::tls::cluster::is_wrong_secret;
use daemon_node::peers::Endpoint;

const TIMEOUT: Duration = Duration::from_secs(60);

fn endpoint(secret: &str) -> Endpoint {
    let listen = HostPort {
        host: "127.0.0.1".to_owned(),
        port: 0,
    };
    let config = ClusterConfig {
        seeds: vec![listen.clone()],
        listen,
        ..ClusterConfig::default()
    };
    let secrets = ClusterSecrets {
        own: secret.to_owned(),
        accepted: Vec::new(),
    };
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    Endpoint::new(&config, &secrets, listener, Arc::default()).unwrap()
}

fn visit(host: &Endpoint, visitor: &Endpoint) -> (io::Result<()>, io::Result<Vec<u8>>) {
    std::thread::scope(|scope| {
        let visited = scope.spawn(|| visitor.visit(host.advertised(), b"ping", TIMEOUT));
        let (socket, _) = host.listener().accept().unwrap();
        let answered = host.answer_visit(socket, TIMEOUT, |request| request.repeat(2));
        (answered.map(drop), visited.join().unwrap())
    })
}

#[test]
fn only_a_node_with_the_same_secret_is_answered() {
    let host = endpoint("one");
    let (answered, response) = visit(&host, &endpoint("one"));
    answered.unwrap();
    assert_eq!(response.unwrap(), b"pingping");

    let (answered, response) = visit(&host, &endpoint("other"));
    assert!(is_wrong_secret(&answered.unwrap_err()));
    assert_eq!(response.unwrap_err().kind(), ErrorKind::PermissionDenied);
}
