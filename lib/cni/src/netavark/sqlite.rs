//! Reads rows from a SQLite database (sqlite.org/fileformat2.html). We parse the file ourselves,
//! because linking SQLite for one lookup would make the plugins a third larger.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use base::Backoff;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;

/// The start of SQLite's shared lock range. A read lock on these bytes prevents writers from
/// committing.
const SHARED_LOCK_START: libc::off_t = 0x4000_0002;
const SHARED_LOCK_LENGTH: libc::off_t = 510;
const MIN_RETRY_DELAY: Duration = Duration::from_millis(1);
const MAX_RETRY_DELAY: Duration = Duration::from_millis(10);
const PAGE_SIZE_OFFSET: usize = 16;
/// The type of a table's leaf pages, which hold the rows. A page's first byte is its type.
const TABLE_LEAF: u8 = 13;
const LEAF_HEADER: usize = 8;
/// The smallest page that the format allows.
const MIN_PAGE_SIZE: usize = 512;

/// Searches all tables for rows whose first column begins with `key`. Returns each matching row as
/// the concatenation of its column values.
///
/// # Errors
/// `TimedOut` if a writer holds the database's lock for longer than `timeout`.
pub fn rows_starting_with(path: &Path, key: &[u8], timeout: Duration) -> io::Result<Vec<Vec<u8>>> {
    let mut file = File::open(path)?;
    lock_for_reading(&file, timeout)?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Ok(find_rows(&bytes, key))
}

/// Polls for the lock, as SQLite does, because `F_SETLKW` has no timeout.
fn lock_for_reading(file: &File, timeout: Duration) -> io::Result<()> {
    let start = Instant::now();
    let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
    loop {
        match fcntl(file, FcntlArg::F_SETLK(&shared_range(libc::F_RDLCK))) {
            Ok(_) => return Ok(()),
            Err(Errno::EAGAIN | Errno::EACCES) if start.elapsed() < timeout => {
                sleep(backoff.advance())
            }
            Err(Errno::EAGAIN | Errno::EACCES) => return Err(io::ErrorKind::TimedOut.into()),
            Err(error) => return Err(error.into()),
        }
    }
}

fn shared_range(lock_type: libc::c_int) -> libc::flock {
    libc::flock {
        l_type: lock_type as libc::c_short,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: SHARED_LOCK_START,
        l_len: SHARED_LOCK_LENGTH,
        l_pid: 0,
    }
}

fn find_rows(database: &[u8], key: &[u8]) -> Vec<Vec<u8>> {
    let size = number(database, PAGE_SIZE_OFFSET, 2).unwrap_or_default();
    let pages: Vec<&[u8]> = database.chunks_exact(size.max(MIN_PAGE_SIZE)).collect();
    let mut rows = Vec::new();
    for page in pages.iter().filter(|page| page[0] == TABLE_LEAF) {
        let count = number(page, 3, 2).unwrap_or_default();
        let cells =
            (0..count).filter_map(|cell| page.get(number(page, LEAF_HEADER + 2 * cell, 2)?..));
        rows.extend(cells.filter_map(|cell| read_row(&pages, cell, key)));
    }
    rows
}

/// Returns the concatenated column values of the row in `cell`, if they begin with `key`.
///
/// A cell consists of the record's length, the row id and the first part of the record. If the
/// record does not fit, the number of its first overflow page follows. The record starts with a
/// header, whose first field is the header's length.
fn read_row(pages: &[&[u8]], cell: &[u8], key: &[u8]) -> Option<Vec<u8>> {
    let (length, rest) = varint(cell)?;
    let (_, rest) = varint(rest)?;
    let local = local_length(length, pages[0].len());
    let (header, _) = varint(rest)?;
    let mut values = rest.get(header..local)?;
    if !values.starts_with(key) {
        return None;
    }
    let mut row = values.to_vec();
    let mut next = number(rest, local, 4);
    // Limit the iterations, because a damaged chain of overflow pages could form a loop.
    for _ in pages {
        if header + row.len() >= length {
            row.truncate(length - header);
            return Some(row);
        }
        let page = pages.get(next?.checked_sub(1)?)?;
        next = number(page, 0, 4);
        values = &page[4..];
        row.extend(values);
    }
    None
}

/// How many bytes of a record are stored in its cell rather than on overflow pages.
fn local_length(length: usize, page_size: usize) -> usize {
    let (most, least) = (page_size - 35, (page_size - 12) * 32 / 255 - 23);
    if length <= most {
        return length;
    }
    let with_full_pages = least + (length - least) % (page_size - 4);
    if with_full_pages <= most {
        with_full_pages
    } else {
        least
    }
}

/// Reads a big-endian integer of `length` bytes at `offset`.
fn number(bytes: &[u8], offset: usize, length: usize) -> Option<usize> {
    let digits = bytes.get(offset..offset + length)?.iter();
    Some(digits.fold(0, |number, byte| number << 8 | usize::from(*byte)))
}

/// Decodes a variable-length integer with seven bits per byte. Also returns the bytes after it.
fn varint(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let last = bytes.iter().take(8).position(|byte| byte & 0x80 == 0)?;
    let (digits, rest) = bytes.split_at(last + 1);
    let number = digits
        .iter()
        .fold(0, |number, byte| number << 7 | usize::from(byte & 0x7f));
    Some((number, rest))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A database written by SQLite 3.40, with 512-byte pages. Its rows are `(idN, "x" * N)`.
    const DATABASE: &[u8] = include_bytes!("rows.sqlite");

    #[test]
    fn rows_are_read_across_pages() {
        for length in [1, 460, 480, 1000, 1500] {
            let key = format!("id{length:04}");
            let row = format!("{key}{}", "x".repeat(length));
            assert_eq!(find_rows(DATABASE, key.as_bytes()), [row.as_bytes()]);
        }
        assert!(find_rows(DATABASE, b"other").is_empty());
    }

    #[test]
    fn reader_waits_for_a_writer_until_the_timeout() {
        let database = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&database, DATABASE).unwrap();
        // Unlike a traditional lock, this kind also conflicts with locks of the same process.
        let set_lock = |lock_type| {
            fcntl(
                database.as_file(),
                FcntlArg::F_OFD_SETLK(&shared_range(lock_type)),
            )
            .unwrap();
        };
        let read = |timeout| rows_starting_with(database.path(), b"id0001", timeout);
        let moment = Duration::from_millis(20);

        set_lock(libc::F_WRLCK);
        assert_eq!(read(moment).unwrap_err().kind(), io::ErrorKind::TimedOut);
        std::thread::scope(|scope| {
            let reader = scope.spawn(|| read(Duration::from_secs(600)));
            sleep(moment);
            set_lock(libc::F_UNLCK);
            assert_eq!(reader.join().unwrap().unwrap(), [b"id0001x"]);
        });
    }

    proptest! {
        #[test]
        fn damaged_file_causes_no_panic(
            changes in prop::collection::vec((0..DATABASE.len(), any::<u8>()), 0..200),
        ) {
            let mut bytes = DATABASE.to_vec();
            for (offset, byte) in changes {
                bytes[offset] = byte;
            }
            prop_assert!(find_rows(&bytes, b"id").iter().all(|row| row.len() <= bytes.len()));
        }
    }
}
