//! The client against servers that replay the responses of real etcd in `captured/`, or answer with
//! arbitrary bytes.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::mpsc;

use super::super::refusal::EtcdRefusal;
use super::*;

const VERSIONS: [Captured; 3] = [
    Captured(include_str!("captured/3.4.23.txt")),
    Captured(include_str!("captured/3.5.16.txt")),
    Captured(include_str!("captured/3.7.0.txt")),
];
const PREFIX: &str = "/heddle/";
const TTL: Duration = Duration::from_secs(30);

/// The HTTP status and the body.
type Response = (u16, String);

struct Captured(&'static str);

impl Captured {
    fn get(&self, name: &str) -> Response {
        let lines = self
            .0
            .lines()
            .filter_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.split_once(' '));
        let (statuses, lines): (Vec<_>, Vec<_>) = lines.unzip();
        (statuses[0].parse().unwrap(), lines.join("\n") + "\n")
    }

    fn server(&self, names: &[&str]) -> Server {
        Server::new(names.iter().map(|name| self.get(name)).collect())
    }
}

struct Server {
    url: String,
    /// The last part of the path of each request, with a `+` if it has a token.
    requests: mpsc::Receiver<String>,
}

impl Server {
    /// Sends the responses in order, and repeats the last one. As with etcd, each line is a chunk.
    fn new(responses: Vec<Response>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let (log, requests) = mpsc::channel();
        std::thread::spawn(move || {
            for (index, connection) in listener.incoming().enumerate() {
                let mut connection = BufReader::new(connection.unwrap());
                log.send(read_request(&mut connection)).unwrap();
                let (status, body) = &responses[index.min(responses.len() - 1)];
                let chunks = body.split_inclusive('\n').chain([""]);
                let chunks = chunks.map(|line| format!("{:x}\r\n{line}\r\n", line.len()));
                let response = format!(
                    "HTTP/1.1 {status} X\r\nTransfer-Encoding: chunked\r\nConnection: close\r\n\r\n{}",
                    chunks.collect::<String>()
                );
                connection.get_mut().write_all(response.as_bytes()).unwrap();
            }
        });
        Self { url, requests }
    }

    fn always(body: &str) -> Self {
        Self::new(vec![(200, body.to_owned())])
    }

    fn requests(&self) -> Vec<String> {
        self.requests.try_iter().collect()
    }
}

fn read_request(connection: &mut impl BufRead) -> String {
    let lines = connection.lines().map(Result::unwrap);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let header = |name| head.iter().find_map(|line| line.strip_prefix(name));
    let length = header("content-length: ").unwrap().parse().unwrap();
    Read::read_exact(connection, &mut vec![0; length]).unwrap();
    let path = head[0].split(' ').nth(1).unwrap();
    path.rsplit('/').next().unwrap().to_owned() + header("authorization: ").map_or("", |_| "+")
}

/// A client that tries the servers in order.
fn client_with(servers: &[&Server], config: Config) -> Client {
    let etcd_endpoints = servers.iter().map(|server| server.url.clone()).collect();
    let config = Config {
        etcd_endpoints,
        ..config
    };
    let mut client = Client::new(&config, RequestCounts::default());
    while client.session.endpoint() != servers[0].url {
        client.session.next_endpoint();
    }
    client
}

fn client(servers: &[&Server]) -> Client {
    client_with(servers, Config::default())
}

fn user(server: &Server) -> Client {
    let config = Config {
        etcd_user: Some("heddle".into()),
        etcd_password: Some(serde_json::from_str("\"secret\"").unwrap()),
        ..Config::default()
    };
    client_with(&[server], config)
}

/// Sends the request of a captured response.
async fn request(client: &mut Client, name: &str) -> Result<(), Error> {
    match name.split('/').next().unwrap() {
        "range" => client.list(PREFIX).await.map(drop),
        "watch" => client.watch(PREFIX, 2).await.map(drop),
        "keepalive" => client.keep_alive(7).await.map(drop),
        "grant" => client.grant(TTL).await.map(drop),
        _ => client.update(&Update::default()).await.map(drop),
    }
}

#[tokio::test]
async fn answers_of_each_version_are_read() {
    for version in VERSIONS {
        let server = version.server(&[
            "range/ok",
            "watch/ok",
            "grant/ok",
            "keepalive/ok",
            "keepalive/no-lease",
            "txn/ok",
        ]);
        let mut client = client(&[&server]);
        let keys = vec![KeyState {
            key: "/heddle/owners/a".into(),
            value: Some(b"n1".into()),
            revision: 2,
            lease: 7,
        }];
        assert_eq!(client.list(PREFIX).await, Ok((keys.clone(), 2)));
        let changes = client.watch(PREFIX, 2).await.unwrap().next().await.unwrap();
        assert_eq!((changes.keys, changes.revision), (keys, 2));
        assert_eq!(client.grant(TTL).await, Ok(7));
        assert_eq!(client.keep_alive(7).await, Ok(true));
        assert_eq!(client.keep_alive(8).await, Ok(false));
        assert_eq!(client.update(&Update::default()).await.unwrap().revision, 2);
    }
}

#[tokio::test]
async fn each_refusal_has_a_remedy_that_fits() {
    for version in VERSIONS {
        for (name, remedy) in [
            ("range/no-token", "set \"etcd_user\""),
            ("watch/no-token", "set \"etcd_user\""),
            ("range/no-permission", "etcdctl user get"),
            ("watch/no-permission", "etcdctl user get"),
            ("range/learner", "member promote"),
            ("watch/learner", "member promote"),
            ("range/no-leader", "majority"),
            ("watch/no-leader", "majority"),
            ("keepalive/no-leader", "majority"),
            ("txn/no-space", "alarm disarm"),
            ("grant/no-space", "alarm disarm"),
            ("grant/too-long", "quarantine_seconds"),
            ("range/compacted", "is repeated"),
            ("range/future", "is repeated"),
            ("range/no-gateway", "enable-grpc-gateway"),
        ] {
            let server = version.server(&[name]);
            let error = request(&mut client(&[&server]), name).await.unwrap_err();
            assert!(error.remedy().contains(remedy), "{name}: {error:?}");
        }
        let server = version.server(&["authenticate/wrong-password"]);
        let error = user(&server).list(PREFIX).await.unwrap_err();
        assert_eq!(error.refusal(), Some(EtcdRefusal::WrongPassword));
        let server = version.server(&["txn/no-lease"]);
        let error = request(&mut client(&[&server]), "txn").await.unwrap_err();
        assert_eq!(error.refusal(), Some(EtcdRefusal::MissingLease));
    }
}

#[tokio::test]
async fn stale_token_is_replaced() {
    for version in VERSIONS {
        for situation in ["expired-token", "revoked-token", "old-revision"] {
            for method in ["range", "watch", "keepalive"] {
                let (stale, ok) = (format!("{method}/{situation}"), format!("{method}/ok"));
                // Older versions renew a lease whatever the token is.
                if method == "keepalive" && version.get(&stale).0 == 200 {
                    continue;
                }
                let server =
                    version.server(&["authenticate/ok", &ok, &stale, "authenticate/ok", &ok]);
                let mut client = user(&server);
                for _ in 0..2 {
                    assert_eq!(request(&mut client, method).await, Ok(()), "{stale}");
                }
                let sent = format!("{method}+");
                assert_eq!(
                    server.requests(),
                    ["authenticate", &sent, &sent, "authenticate", &sent]
                );
            }
        }
    }
}

#[tokio::test]
async fn authentication_is_switched_on_and_off() {
    for version in VERSIONS {
        let server = version.server(&[
            "authenticate/disabled",
            "range/ok",
            "watch/no-token",
            "authenticate/ok",
            "watch/ok",
            "range/revoked-token",
            "authenticate/disabled",
            "range/ok",
        ]);
        let mut client = user(&server);
        for method in ["range", "watch", "range"] {
            assert_eq!(request(&mut client, method).await, Ok(()));
        }
        let expected = "authenticate range watch authenticate watch+ range+ authenticate range";
        assert_eq!(server.requests().join(" "), expected);
    }
}

#[tokio::test]
async fn next_endpoint_is_used_if_the_member_is_the_cause() {
    for version in VERSIONS {
        for method in ["range", "watch", "keepalive"] {
            let servers = [
                version.server(&[&format!("{method}/learner")]),
                version.server(&[&format!("{method}/no-leader")]),
                version.server(&["range/no-gateway"]),
                Server::always("<html>"),
                // Not captured: the text and the code are those in etcd's source.
                Server::new(vec![(
                    429,
                    r#"{"code":8,"message":"etcdserver: too many requests"}"#.into(),
                )]),
                version.server(&[&format!("{method}/ok")]),
            ];
            assert_eq!(
                request(&mut client(&servers.each_ref()), method).await,
                Ok(())
            );
        }
        let servers = [
            version.server(&["range/no-permission"]),
            version.server(&["range/ok"]),
        ];
        let error = client(&servers.each_ref()).list(PREFIX).await.unwrap_err();
        assert_eq!(error.refusal(), Some(EtcdRefusal::PermissionDenied));
        let servers = [
            version.server(&["range/learner"]),
            version.server(&["range/no-leader"]),
            version.server(&["range/learner"]),
        ];
        let error = client(&servers.each_ref()).list(PREFIX).await.unwrap_err();
        assert_eq!(error.refusal(), Some(EtcdRefusal::NoQuorum));
    }
}

#[tokio::test]
async fn backlog_of_a_watch_is_read_without_waiting() {
    let message = |revision| format!(r#"{{"result":{{"header":{{"revision":"{revision}"}}}}}}"#);
    let created = r#"{"result":{"created":true}}"#.to_owned();
    let lines: Vec<_> = [created].into_iter().chain((1..=50).map(message)).collect();
    let server = Server::always(&(lines.join("\n") + "\n"));
    let mut client = client(&[&server]);
    let mut watch = client.watch(PREFIX, 1).await.unwrap();
    for revision in 1..=50 {
        let changes = watch.next_if_received().await.unwrap().unwrap();
        assert_eq!(changes.revision, revision);
    }
}

#[tokio::test]
async fn cancelled_watch_ends_with_its_cause() {
    for version in VERSIONS {
        for (name, cause) in [
            ("watch/compacted", "compacted"),
            ("watch/leader-lost", "no leader"),
        ] {
            let server = version.server(&[name]);
            let mut watch = client(&[&server]).watch(PREFIX, 2).await.unwrap();
            let error = watch.next().await.unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}

#[tokio::test]
async fn malformed_answers_are_errors() {
    for body in [
        "",
        "null",
        "[1]",
        "{\"kvs\":7}",
        "{\"kvs\":[{\"key\":\"not base64!\"}]}",
        "{\"header\":{\"revision\":\"x\"}}",
        "{\"header\":{\"revision\":99999999999999999999}}",
        "\u{0}\u{1}",
        // A list without an end.
        "{\"kvs\":[{\"key\":\"eA==\"}],\"more\":true}",
    ] {
        let server = Server::always(body);
        let list = client(&[&server]).list(PREFIX).await;
        assert!(
            matches!(list, Err(Error::Malformed { .. })),
            "{body}: {list:?}"
        );
    }
    // The answer lacks all fields, or has more results than requested.
    for body in [
        "{}",
        "{\"responses\":[{},{},{}]}",
        "{\"responses\":[{\"response_range\":{\"kvs\":[{\"key\":\"eA==\"}]}}]}",
    ] {
        let server = Server::always(body);
        let mut client = client(&[&server]);
        let update = Update {
            expected: vec![("/heddle/cluster".into(), 0)],
            ..Update::default()
        };
        let answer = client.update(&update).await.unwrap();
        assert!(answer.keys.iter().all(|key| key.value.is_none()), "{body}");
        assert!(client.grant(TTL).await.is_err());
    }
}

#[tokio::test]
async fn malformed_watches_end() {
    for body in ["", "\n", "{", "{\"result\":{\"canceled\":true}}\n"] {
        let server = Server::always(body);
        assert!(client(&[&server]).watch(PREFIX, 9).await.is_err(), "{body}");
        let server = Server::always(&format!("{{\"result\":{{\"created\":true}}}}\n{body}"));
        let mut watch = client(&[&server]).watch(PREFIX, 9).await.unwrap();
        assert!(watch.next().await.is_err(), "{body}");
    }
}
