//! Runs a `heddle` command in a container, using the `exec` subresource.

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};

use super::api::{Api, pods_path};
use super::channels::{self, Incoming, Outgoing, OutputChunk};
use super::error::Error;
use super::objects::{Pod, Status};

/// The path of `heddle` in the image.
pub(super) const PROGRAM: &str = "/heddle";
/// The size limit for each output stream that is buffered in memory.
const MAX_OUTPUT: u64 = 64 << 20;

type Reader<'a> = &'a mut (dyn AsyncRead + Send + Unpin);
type Writer<'a> = &'a mut (dyn AsyncWrite + Send + Unpin);

/// A running command.
#[derive(Debug)]
pub struct Process {
    outgoing: Outgoing,
    incoming: Incoming,
}

#[derive(Debug, Default)]
pub struct Output {
    pub code: u8,
    pub stdout: Vec<u8>,
    pub stderr: Vec<u8>,
}

impl Process {
    /// Starts `heddle` with these arguments in the pod's Heddle container.
    pub(super) async fn start(
        api: &Api,
        namespace: &str,
        pod: &str,
        arguments: &[String],
    ) -> Result<Self, Error> {
        let query = form_urlencoded::Serializer::new(String::new())
            .extend_pairs([("stdin", "true"), ("stdout", "true"), ("stderr", "true")])
            .append_pair("container", Pod::CONTAINER)
            .append_pair("command", PROGRAM)
            .extend_pairs(arguments.iter().map(|argument| ("command", argument)))
            .finish();
        let target = format!("{}/{pod}/exec?{query}", pods_path(namespace));
        let (outgoing, incoming) = channels::open(api, &target).await?;
        Ok(Self { outgoing, incoming })
    }

    /// Waits for a command that reads no input to exit, and collects its output.
    ///
    /// # Errors
    /// If the connection is lost, or the output is too long.
    pub async fn output(self) -> Result<Output, Error> {
        let mut output = Output::default();
        output.code = self
            .run(None, &mut output.stdout, &mut output.stderr, MAX_OUTPUT)
            .await?;
        Ok(output)
    }

    /// Copies the streams until the command ends, and returns its exit code. Without `stdin`, the
    /// command's input stays open.
    ///
    /// # Errors
    /// If the connection is lost.
    pub async fn communicate(
        self,
        stdin: Option<Reader<'_>>,
        stdout: Writer<'_>,
        stderr: Writer<'_>,
    ) -> Result<u8, Error> {
        self.run(stdin, stdout, stderr, u64::MAX).await
    }

    /// Copies the streams until the command ends, and returns its exit code. `limit` is the maximum
    /// number of bytes of each output stream.
    async fn run(
        self,
        stdin: Option<Reader<'_>>,
        stdout: Writer<'_>,
        stderr: Writer<'_>,
        limit: u64,
    ) -> Result<u8, Error> {
        let mut incoming = self.incoming;
        let mut stdout = Destination::new(stdout, limit);
        let mut stderr = Destination::new(stderr, limit);
        let receive = async {
            loop {
                match incoming.next().await? {
                    OutputChunk::Stdout(data) => stdout.write(&data).await?,
                    OutputChunk::Stderr(data) => stderr.write(&data).await?,
                    OutputChunk::Status(json) => return exit_code(serde_json::from_slice(&json)?),
                }
            }
        };
        tokio::select! {
            result = receive => result,
            error = self.outgoing.feed(stdin) => Err(error),
        }
    }
}

/// A size-limited writer for one of the command's output streams.
struct Destination<'a> {
    writer: Writer<'a>,
    written: u64,
    limit: u64,
}

impl<'a> Destination<'a> {
    fn new(writer: Writer<'a>, limit: u64) -> Self {
        Self {
            writer,
            written: 0,
            limit,
        }
    }

    async fn write(&mut self, data: &[u8]) -> Result<(), Error> {
        self.written += data.len() as u64;
        if self.written > self.limit {
            let message = format!("its output is longer than {} MiB", self.limit >> 20);
            return Err(Error::Process(message));
        }
        self.writer.write_all(data).await?;
        Ok(self.writer.flush().await?)
    }
}

/// Extracts the exit code from a Kubernetes Status. A failure without a readable code, such as a
/// missing binary, becomes an error with the Status's message.
fn exit_code(status: Status) -> Result<u8, Error> {
    if status.status == "Success" {
        return Ok(0);
    }
    let mut causes = status.details.causes.iter();
    let cause = causes.find(|cause| cause.reason == "ExitCode");
    let code = cause.and_then(|cause| cause.message.parse().ok());
    code.ok_or_else(|| Error::Process(status.message.unwrap_or_default()))
}
