//! A kept HTTP/1.1 connection to `kubectl proxy`. `kubectl create` would need minutes for thousands of objects.
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;

use anyhow::ensure;
use lab::{Node, Result, wait};
use serde_json::Value;

pub struct Session(BufReader<UnixStream>);

impl Session {
    pub fn connect(node: &Node, socket: &str) -> Result<Self> {
        let stream = wait::until(wait::TIMEOUT, "kubectl proxy", || {
            Ok(node.run(|| UnixStream::connect(socket))?)
        })?;
        stream.set_read_timeout(Some(wait::TIMEOUT))?;
        Ok(Self(BufReader::new(stream)))
    }

    pub fn create(&mut self, path: &str, object: &Value) -> Result {
        self.send(&format!("POST {path}"), "json", object)
    }

    pub fn patch(&mut self, path: &str, patch: &Value) -> Result {
        self.send(&format!("PATCH {path}"), "merge-patch+json", patch)
    }

    fn send(&mut self, request: &str, subtype: &str, body: &Value) -> Result {
        let body = body.to_string();
        let length = body.len();
        let message = format!(
            "{request} HTTP/1.1\r\nHost: localhost\r\nUser-Agent: kube-controller-manager\r\n\
             Content-Type: application/{subtype}\r\nContent-Length: {length}\r\n\r\n{body}"
        );
        self.0.get_mut().write_all(message.as_bytes())?;
        let status = self.line()?;
        let answer = self.headers_and_body()?;
        ensure!(
            status.starts_with("HTTP/1.1 2"),
            "{request}: {status}: {}",
            String::from_utf8_lossy(&answer)
        );
        Ok(())
    }

    fn headers_and_body(&mut self) -> Result<Vec<u8>> {
        let mut length = None;
        while let Some((name, value)) = self.line()?.split_once(": ") {
            if name.eq_ignore_ascii_case("content-length") {
                length = Some(value.parse()?);
            }
        }
        let mut body = Vec::new();
        if let Some(length) = length {
            self.0.by_ref().take(length).read_to_end(&mut body)?;
            return Ok(body);
        }
        loop {
            let chunk_length = u64::from_str_radix(&self.line()?, 16)?;
            self.0.by_ref().take(chunk_length).read_to_end(&mut body)?;
            self.line()?;
            if chunk_length == 0 {
                return Ok(body);
            }
        }
    }

    fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        self.0.read_line(&mut line)?;
        Ok(line.trim_end().to_owned())
    }
}
