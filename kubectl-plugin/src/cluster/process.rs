//! A command of `heddle` in a container, by the subresource `exec`.

use std::fmt;
use std::future::pending;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;
use kube::api::{AttachParams, AttachedProcess};
use tokio::io::{self, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::api::Api;
use super::error::Error;
use super::objects::Pod;

/// Its path in the image.
pub(super) const PROGRAM: &str = "/heddle";
const BUFFER_SIZE: usize = 64 << 10;
/// The limit for each stream of a command whose output is kept in memory.
const MAX_OUTPUT: u64 = 64 << 20;

type Reader<'a> = &'a mut (dyn AsyncRead + Send + Unpin);
type Writer<'a> = &'a mut (dyn AsyncWrite + Send + Unpin);

/// A running command.
pub struct Process(AttachedProcess);

/// The result of a command.
#[derive(Debug, Default)]
pub struct Output {
    /// Its exit code.
    pub code: u8,
    /// Its standard output.
    pub stdout: Vec<u8>,
    /// Its standard error.
    pub stderr: Vec<u8>,
}

impl fmt::Debug for Process {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Process").finish_non_exhaustive()
    }
}

impl Process {
    pub(super) async fn start(
        api: &Api,
        namespace: &str,
        pod: &str,
        arguments: &[String],
    ) -> Result<Self, Error> {
        let parameters = AttachParams::default()
            .container(Pod::CONTAINER)
            .stdin(true)
            .max_stdin_buf_size(BUFFER_SIZE)
            .max_stdout_buf_size(BUFFER_SIZE);
        let command = [&[PROGRAM.to_owned()], arguments].concat();
        let process = api.exec(namespace, pod, command, &parameters).await?;
        Ok(Self(process))
    }

    /// Waits for the end of a command that reads no input.
    ///
    /// # Errors
    /// If the connection is lost, or the output is too long.
    pub async fn output(self) -> Result<Output, Error> {
        let mut output = Output::default();
        let (stdout, stderr) = (&mut output.stdout, &mut output.stderr);
        output.code = self.run(None, stdout, stderr, MAX_OUTPUT).await?;
        Ok(output)
    }

    /// Copies the streams until the command ends, and returns its exit code. Without `stdin`, the command's input stays open.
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

    async fn run(
        mut self,
        stdin: Option<Reader<'_>>,
        stdout: Writer<'_>,
        stderr: Writer<'_>,
        limit: u64,
    ) -> Result<u8, Error> {
        let lost = || Error::Process("the connection was lost".into());
        let mut input = self.0.stdin().ok_or_else(lost)?;
        let mut output = self.0.stdout().ok_or_else(lost)?;
        let mut errors = self.0.stderr().ok_or_else(lost)?;
        let status = self.0.take_status().ok_or_else(lost)?;
        let feed = async {
            if let Some(stdin) = stdin {
                io::copy(stdin, &mut input).await?;
                input.shutdown().await?;
            }
            pending().await
        };
        // After a lost connection, `kube` does not close the streams: only the missing status shows it.
        let receive = async {
            let (status, (), ()) = tokio::try_join!(
                async { status.await.ok_or_else(lost) },
                copy(&mut output, stdout, limit),
                copy(&mut errors, stderr, limit),
            )?;
            exit_code(status)
        };
        tokio::select! {
            result = receive => result,
            result = feed => result,
        }
    }
}

async fn copy(from: Reader<'_>, to: Writer<'_>, limit: u64) -> Result<(), Error> {
    if io::copy(&mut from.take(limit), to).await? == limit {
        let message = format!("its output is longer than {} MiB", limit >> 20);
        return Err(Error::Process(message));
    }
    Ok(())
}

fn exit_code(status: Status) -> Result<u8, Error> {
    if status.status.as_deref() == Some("Success") {
        return Ok(0);
    }
    let causes = status.details.and_then(|details| details.causes);
    (causes.into_iter().flatten())
        .find(|cause| cause.reason.as_deref() == Some("ExitCode"))
        .and_then(|cause| cause.message?.parse().ok())
        .ok_or_else(|| Error::Process(status.message.unwrap_or_default()))
}
