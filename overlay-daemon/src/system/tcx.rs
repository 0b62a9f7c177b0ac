//! Lists the tcx programs of a link, and attaches programs that outlive the process.
//!
//! aya can do neither. Its query opens each program, which requires CAP_SYS_ADMIN. And it always
//! attaches through a `bpf_link`, so the program is detached when that file descriptor is closed.

use std::os::fd::{AsRawFd, BorrowedFd};

use nix::errno::Errno;
use nix::libc;

/// `BPF_MPROG_MAX`, include/linux/bpf_mprog.h.
const MAX_PROGRAMS: usize = 64;

/// `BPF_TCX_INGRESS` and `BPF_TCX_EGRESS`, include/uapi/linux/bpf.h.
#[derive(Clone, Copy, Debug)]
pub(crate) enum TcxHook {
    Ingress = 46,
    Egress = 47,
}

/// The part of `union bpf_attr` for `BPF_PROG_QUERY`.
#[derive(Default)]
#[repr(C)]
struct Query {
    link: u32,
    hook: u32,
    flags: [u32; 2],
    program_ids: u64,
    count: u32,
    padding: u32,
    other_lists: [u64; 3],
    revision: u64,
}

/// The part of `union bpf_attr` for `BPF_PROG_ATTACH` and `BPF_PROG_DETACH`.
#[derive(Default)]
#[repr(C)]
struct Attachment {
    link: u32,
    program: u32,
    hook: u32,
    flags: u32,
    replaced_program: u32,
    relative_id: u32,
    expected_revision: u64,
}

/// The programs on one hook of a link, in the order in which they run.
#[derive(Debug, Default, PartialEq, Eq)]
struct Chain {
    ids: Vec<u32>,
    revision: u64,
}

/// Returns the number of tcx programs attached to a link, or 0 if the kernel lacks tcx or the link
/// is gone.
///
/// # Errors
/// If the query fails for another reason. The caller must not assume that the link has no programs.
pub(crate) fn tcx_programs(link: u32, hook: TcxHook) -> nix::Result<usize> {
    Ok(program_ids(link, hook)?.len())
}

/// Like [`tcx_programs`], but returns their ids.
pub(crate) fn program_ids(link: u32, hook: TcxHook) -> nix::Result<Vec<u32>> {
    Ok(empty_without_hook(query(link, hook))?.ids)
}

/// Attaches a program behind the others. It stays until [`detach`] is called.
pub(crate) fn attach(link: u32, hook: TcxHook, program: BorrowedFd<'_>) -> nix::Result<()> {
    const BPF_PROG_ATTACH: libc::c_long = 8;
    let attachment = Attachment {
        link,
        program: program.as_raw_fd().cast_unsigned(),
        hook: hook as u32,
        ..Attachment::default()
    };
    change(BPF_PROG_ATTACH, attachment)
}

/// Whether the kernel predates tcx. `link` is the index of any link.
pub(crate) fn lacks_tcx(link: u32) -> bool {
    query(link, TcxHook::Ingress) == Err(Errno::EINVAL)
}

/// Detaches the program with this id, and returns whether the link had it.
///
/// Opening a program by its id requires CAP_SYS_ADMIN, so we identify the program by its position
/// in the chain instead. We also pass the chain's revision, so that the kernel refuses the request
/// if the chain has changed since our query.
pub(crate) fn detach(link: u32, hook: TcxHook, id: u32) -> nix::Result<bool> {
    const BPF_PROG_DETACH: libc::c_long = 9;
    const BPF_F_BEFORE: u32 = 1 << 3;
    const BPF_F_ID: u32 = 1 << 5;
    let chain = empty_without_hook(query(link, hook))?;
    let Some(position) = chain.ids.iter().position(|other| *other == id) else {
        return Ok(false);
    };
    // Ask the kernel to detach the program before `next`. If ours is the last program, pass no
    // flags: the kernel then detaches the last one.
    let next = chain.ids.get(position + 1).copied();
    let attachment = Attachment {
        link,
        hook: hook as u32,
        flags: next.map_or(0, |_| BPF_F_BEFORE | BPF_F_ID),
        relative_id: next.unwrap_or(0),
        expected_revision: chain.revision,
        ..Attachment::default()
    };
    change(BPF_PROG_DETACH, attachment).map(|()| true)
}

/// Maps the two errors that imply "no programs" to an empty chain.
fn empty_without_hook(chain: nix::Result<Chain>) -> nix::Result<Chain> {
    match chain {
        // The kernel does not know the attach type (`bpf_prog_query` in kernel/bpf/syscall.c).
        Err(Errno::EINVAL) => Ok(Chain::default()),
        // No link has the index (`tcx_prog_query` in kernel/bpf/tcx.c).
        Err(Errno::ENODEV) => Ok(Chain::default()),
        other => other,
    }
}

#[allow(unsafe_code, reason = "see the module's documentation")]
fn query(link: u32, hook: TcxHook) -> nix::Result<Chain> {
    const BPF_PROG_QUERY: libc::c_long = 16;
    let mut ids = vec![0_u32; MAX_PROGRAMS];
    let mut query = Query {
        link,
        hook: hook as u32,
        program_ids: ids.as_mut_ptr() as u64,
        count: MAX_PROGRAMS as u32,
        ..Query::default()
    };
    let size = size_of::<Query>();
    // SAFETY: the kernel writes only to `query` and, through `program_ids`, at most `count` ids to
    // `ids`.
    let status = unsafe { libc::syscall(libc::SYS_bpf, BPF_PROG_QUERY, &raw mut query, size) };
    Errno::result(status)?;
    ids.truncate(query.count as usize);
    let revision = query.revision;
    Ok(Chain { ids, revision })
}

#[allow(unsafe_code, reason = "see the module's documentation")]
fn change(command: libc::c_long, attachment: Attachment) -> nix::Result<()> {
    let size = size_of::<Attachment>();
    // SAFETY: the kernel only reads `attachment`, which has no pointers.
    let status = unsafe { libc::syscall(libc::SYS_bpf, command, &raw const attachment, size) };
    Errno::result(status).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_hook_or_link_counts_as_no_program() {
        for errno in [Errno::EINVAL, Errno::ENODEV] {
            assert_eq!(empty_without_hook(Err(errno)), Ok(Chain::default()));
        }
        for errno in [Errno::EPERM, Errno::ENOMEM, Errno::ENOSYS] {
            assert_eq!(empty_without_hook(Err(errno)), Err(errno));
        }
    }
}
