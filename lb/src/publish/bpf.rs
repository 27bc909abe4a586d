//! The `bpf(2)` calls that [`steering`](super::steering) needs.
#![allow(unsafe_code)]

use std::ffi::CStr;
use std::io;
use std::mem::size_of;
use std::os::fd::{AsRawFd as _, BorrowedFd, FromRawFd as _, OwnedFd};

/// Command, type and attach type numbers from `linux/bpf.h`.
const MAP_CREATE: libc::c_int = 0;
const MAP_UPDATE_ELEM: libc::c_int = 2;
const PROG_LOAD: libc::c_int = 5;
const LINK_CREATE: libc::c_int = 28;
const SOCKHASH: u32 = 18;
const PROG_SK_LOOKUP: u32 = 30;
const ATTACH_SK_LOOKUP: u32 = 36;

/// The licence determines which helpers a program may call. This program uses only unrestricted helpers.
const LICENSE: &CStr = c"Apache-2.0";

#[derive(Debug, Clone, Copy)]
#[repr(C)]
pub(super) struct Instruction {
    code: u8,
    registers: u8,
    offset: i16,
    immediate: i32,
}

impl Instruction {
    pub(super) const fn new(code: u8, to: u8, from: u8, offset: i16, immediate: i32) -> Self {
        let registers = match cfg!(target_endian = "big") {
            true => to << 4 | from,
            false => from << 4 | to,
        };
        Self {
            code,
            registers,
            offset,
            immediate,
        }
    }
}

#[repr(C)]
struct MapCreate {
    map_type: u32,
    key_size: u32,
    value_size: u32,
    max_entries: u32,
}

#[repr(C)]
struct MapElement {
    map: u32,
    pad: u32,
    key: u64,
    value: u64,
    flags: u64,
}

#[repr(C)]
struct ProgramLoad {
    program_type: u32,
    count: u32,
    instructions: u64,
    license: u64,
    log: [u64; 2],
    version_and_flags: u64,
    name: [u8; 16],
    device: u32,
    attach_type: u32,
}

#[repr(C)]
struct LinkCreate {
    program: u32,
    target: u32,
    attach_type: u32,
    flags: u32,
}

/// Runs a command. `T` is one of the structures above, the one that belongs to the command.
fn bpf<T>(command: libc::c_int, attributes: &T) -> io::Result<libc::c_int> {
    // SAFETY: the kernel reads the structure, with the given size, and the memory that its addresses point to, which
    // the callers keep alive.
    let result = unsafe { libc::syscall(libc::SYS_bpf, command, attributes, size_of::<T>()) };
    match libc::c_int::try_from(result) {
        Ok(result) if result >= 0 => Ok(result),
        Ok(_) | Err(_) => Err(io::Error::last_os_error()),
    }
}

/// Runs a command that returns a file descriptor.
fn open<T>(command: libc::c_int, attributes: &T) -> io::Result<OwnedFd> {
    let fd = bpf(command, attributes)?;
    // SAFETY: the descriptor is new and has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

fn number(fd: BorrowedFd<'_>) -> u32 {
    fd.as_raw_fd().cast_unsigned()
}

/// The referenced value must outlive the system call.
fn address<T: ?Sized>(of: &T) -> u64 {
    std::ptr::from_ref(of).cast::<u8>() as u64
}

/// Creates a map from keys of `key_size` bytes to sockets. A closed socket is removed from it automatically.
pub(super) fn socket_map(key_size: usize, max_entries: u32) -> io::Result<OwnedFd> {
    let attributes = MapCreate {
        map_type: SOCKHASH,
        key_size: u32::try_from(key_size).unwrap_or_default(),
        value_size: 8,
        max_entries,
    };
    open(MAP_CREATE, &attributes)
}

pub(super) fn put<const WORDS: usize>(
    map: BorrowedFd<'_>,
    key: &[u32; WORDS],
    socket: BorrowedFd<'_>,
) -> io::Result<()> {
    let value = u64::from(number(socket));
    let attributes = MapElement {
        map: number(map),
        pad: 0,
        key: address(key),
        value: address(&value),
        flags: 0,
    };
    bpf(MAP_UPDATE_ELEM, &attributes).map(drop)
}

/// Attaches a program that chooses the socket for incoming connections in a network namespace. It stays attached while
/// the returned descriptor is open.
pub(super) fn choose_sockets(
    program: &[Instruction],
    namespace: BorrowedFd<'_>,
) -> io::Result<OwnedFd> {
    let attributes = ProgramLoad {
        program_type: PROG_SK_LOOKUP,
        count: u32::try_from(program.len()).unwrap_or_default(),
        instructions: address(program),
        license: address(LICENSE),
        log: [0; 2],
        version_and_flags: 0,
        name: *b"dunlin_steering\0",
        device: 0,
        attach_type: ATTACH_SK_LOOKUP,
    };
    let program = open(PROG_LOAD, &attributes)?;
    let attributes = LinkCreate {
        program: program.as_raw_fd().cast_unsigned(),
        target: number(namespace),
        attach_type: ATTACH_SK_LOOKUP,
        flags: 0,
    };
    open(LINK_CREATE, &attributes)
}
