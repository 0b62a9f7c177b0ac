//! A server that answers with arbitrary bytes instead of etcd.
#![allow(clippy::unwrap_used)]

use std::io::{Read, Write};
use std::net::TcpListener;

use super::super::watch::Message;
use super::*;

/// Starts a server that answers every request with this status and body. Returns its URL.
fn server(status: &'static str, body: &'static str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for connection in listener.incoming() {
            let mut connection = connection.unwrap();
            // The client sends the header and the short body of a request together.
            let _ = connection.read(&mut [0; 65_536]).unwrap();
            let length = body.len();
            let head = format!(
                "HTTP/1.1 {status}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n"
            );
            connection.write_all((head + body).as_bytes()).unwrap();
        }
    });
    format!("http://{address}")
}

fn client(endpoints: Vec<String>) -> Client {
    let config = Config {
        etcd_endpoints: endpoints,
        ..Config::default()
    };
    let mut client = Client::new(&config, RequestCounts::default());
    client.current = 0;
    client
}

fn run(test: impl Future<Output = ()>) {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().build().unwrap().block_on(test);
}

#[test]
fn malformed_answers_are_errors() {
    run(async {
        for body in [
            "",
            "null",
            "[1]",
            "{\"kvs\":7}",
            "{\"kvs\":[{\"key\":\"not base64!\"}]}",
            "{\"header\":{\"revision\":\"x\"}}",
            "{\"header\":{\"revision\":99999999999999999999}}",
            "\u{0}\u{1}",
        ] {
            let mut client = client(vec![server("200 OK", body)]);
            let list = client.list("/heddle/").await;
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
            let mut client = client(vec![server("200 OK", body)]);
            let update = Update {
                expected: vec![("/heddle/cluster".into(), 0)],
                ..Update::default()
            };
            let answer = client.update(&update).await.unwrap();
            assert!(answer.keys.iter().all(|key| key.value.is_none()), "{body}");
            assert!(client.grant(REQUEST_TIMEOUT).await.is_err());
        }
    });
}

#[test]
fn endless_list_ends() {
    run(async {
        let body = "{\"kvs\":[{\"key\":\"eA==\"}],\"more\":true}";
        let mut client = client(vec![server("200 OK", body)]);
        assert!(matches!(
            client.list("/heddle/").await,
            Err(Error::Malformed { .. })
        ));
    });
}

#[test]
fn malformed_watches_end() {
    run(async {
        let cases = [
            ("", None),
            ("\n", None),
            (
                "{\"result\":{\"created\":true,\"header\":{\"revision\":\"9\"}}}\n",
                None,
            ),
            (
                "{\"error\":{\"message\":\"etcdserver: no leader\"}}\n",
                None,
            ),
            ("{\"result\":{\"canceled\":true}}\n", None),
            (
                "{\"result\":{\"canceled\":true,\"compact_revision\":\"4\"}}\n",
                Some(Message::Outdated),
            ),
            // Restored from a backup: the requested revision has not been reached.
            (
                "{\"result\":{\"created\":true,\"header\":{\"revision\":\"3\"}}}\n",
                Some(Message::Outdated),
            ),
            (
                "{\"result\":{\"header\":{\"revision\":\"9\"},\"events\":[{}]}}\n{",
                Some(Message::Changes(
                    vec![KeyState {
                        key: String::new(),
                        value: Some(Vec::new()),
                        revision: 0,
                        lease: 0,
                    }],
                    0,
                )),
            ),
        ];
        for (body, expected) in cases {
            let mut client = client(vec![server("200 OK", body)]);
            let mut watch = client.watch("/heddle/", 9).await.unwrap();
            if let Some(expected) = expected {
                assert_eq!(watch.next().await, Ok(expected), "{body}");
            }
            assert!(watch.next().await.is_err(), "{body}");
        }
    });
}

#[test]
fn next_endpoint_is_used_if_one_cannot_answer() {
    run(async {
        let no_leader = "{\"code\":14,\"message\":\"etcdserver: no leader\"}";
        let good = "{\"ID\":\"7\",\"TTL\":\"30\"}";
        let endpoints = vec![
            "http://127.0.0.1:1".to_owned(),
            server("503 Service Unavailable", no_leader),
            server("200 OK", good),
        ];
        assert_eq!(client(endpoints).grant(REQUEST_TIMEOUT).await, Ok(7));

        let denied = "{\"code\":7,\"message\":\"etcdserver: permission denied\"}";
        let endpoints = vec![server("403 Forbidden", denied), server("200 OK", good)];
        let result = client(endpoints).grant(REQUEST_TIMEOUT).await;
        assert!(
            matches!(result, Err(Error::Rejected { code: 7, .. })),
            "{result:?}"
        );
        let endpoints = vec![server("404 Not Found", "404 page not found")];
        let result = client(endpoints).grant(REQUEST_TIMEOUT).await;
        assert!(matches!(result, Err(Error::NoGateway(_))), "{result:?}");
    });
}

#[test]
fn member_without_a_leader_is_unreachable_also_for_a_watch() {
    for body in [
        r#"{"error":"no leader","message":"no leader","code":14}"#,
        r#"{"error":{"grpc_code":14,"http_code":503,"message":"no leader"}}"#,
        r#"{"error":{"code":14,"message":"no leader"}}"#,
    ] {
        let error = rejection("member", StatusCode::SERVICE_UNAVAILABLE, body.as_bytes());
        assert_eq!(error, Error::unreachable("member", "no leader"), "{body}");
    }
}
