//! A file below `/run` with one flag for each address.
//!
//! The file holds a tag, the flags and an optional appendix. The number of flags is fixed, so
//! addresses in the same family that end in the same 16 bits share a flag. Flags start out clear.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::net::IpAddr;
use std::os::unix::fs::FileExt;

/// The length of the tag at the start of the file, which identifies what the flags refer to.
pub const TAG: usize = 16;
const FLAGS_PER_FAMILY: usize = 1 << 16;
const APPENDIX_OFFSET: u64 = (TAG + 2 * FLAGS_PER_FAMILY) as u64;

#[derive(Debug)]
pub struct AddressFlags(File);

impl AddressFlags {
    /// Returns `None` for a hard link or a special file, since our writes could then clobber
    /// something else. Callers can do without the flags.
    pub fn new(file: File) -> Option<Self> {
        cni::in_place::require_own(&file).ok().map(|_| Self(file))
    }

    /// Sets or clears an address's flag, and returns its previous value.
    pub fn replace(&self, address: IpAddr, is_set: bool) -> io::Result<bool> {
        let offset = (TAG + index(address)) as u64;
        // A read beyond the end of the file leaves the byte at 0.
        let mut byte = [0];
        self.0.read_at(&mut byte, offset)?;
        let was_set = byte != [0];
        if was_set != is_set {
            self.0.write_all_at(&[u8::from(is_set)], offset)?;
        }
        Ok(was_set)
    }

    /// Whether [`Self::set_all_except`] has written the file with this tag.
    pub fn has_tag(&self, tag: &str) -> io::Result<bool> {
        let mut found = [0; TAG];
        self.0.read_at(&mut found, 0)?;
        Ok(found == tag.as_bytes())
    }

    /// The data that [`Self::set_all_except`] stored after the flags.
    pub fn appendix(&self) -> io::Result<Vec<u8>> {
        let mut file = &self.0;
        file.seek(SeekFrom::Start(APPENDIX_OFFSET))?;
        let mut appendix = Vec::new();
        file.read_to_end(&mut appendix)?;
        Ok(appendix)
    }

    /// Sets every flag except the ones for `addresses`, and replaces the appendix. The tag is
    /// written last, so that a failed write leaves the file without a valid tag.
    pub fn set_all_except(
        &self,
        addresses: impl Iterator<Item = IpAddr>,
        appendix: &[u8],
        tag: &str,
    ) -> io::Result<()> {
        let mut flags = vec![1; 2 * FLAGS_PER_FAMILY];
        for address in addresses {
            flags[index(address)] = 0;
        }
        self.0.set_len(0)?;
        self.0.write_all_at(&flags, TAG as u64)?;
        self.0.write_all_at(appendix, APPENDIX_OFFSET)?;
        self.0.write_all_at(tag.as_bytes(), 0)
    }
}

/// The position of an address's flag after the tag: its last 16 bits, with IPv6 after IPv4.
fn index(address: IpAddr) -> usize {
    match address {
        IpAddr::V4(v4) => {
            let [.., high, low] = v4.octets();
            usize::from(u16::from_be_bytes([high, low]))
        }
        IpAddr::V6(v6) => FLAGS_PER_FAMILY + usize::from(v6.segments()[7]),
    }
}
