//! The program that holds a pod's namespaces open: it ignores `SIGCHLD`, so that the kernel reaps orphans, and sleeps.
//!
//! It must run in any image and without a registry, so it is a static executable of a few instructions.

/// The machine's number in ELF, and the instructions.
fn code() -> Option<(u16, Vec<u8>)> {
    const X86_64: [&[u8]; 10] = [
        b"\x6a\x00\x6a\x00\x6a\x00\x6a\x01", // push a sigaction with SIG_IGN
        b"\xb8\x0d\x00\x00\x00",             // mov eax, rt_sigaction
        b"\xbf\x11\x00\x00\x00",             // mov edi, SIGCHLD
        b"\x48\x89\xe6",                     // mov rsi, rsp
        b"\x31\xd2",                         // xor edx, edx
        b"\x41\xba\x08\x00\x00\x00",         // mov r10d, 8
        b"\x0f\x05",                         // syscall
        b"\xb8\x22\x00\x00\x00",             // again: mov eax, pause
        b"\x0f\x05",                         // syscall
        b"\xeb\xf7",                         // jmp again
    ];
    const AARCH64: [u32; 16] = [
        0xd280_0020, // mov x0, SIG_IGN
        0xa9bf_7fff, // stp xzr, xzr, [sp, -16]!
        0xa9bf_7fe0, // stp x0, xzr, [sp, -16]!
        0xd280_0220, // mov x0, SIGCHLD
        0x9100_03e1, // mov x1, sp
        0xd280_0002, // mov x2, 0
        0xd280_0103, // mov x3, 8
        0xd280_10c8, // mov x8, rt_sigaction
        0xd400_0001, // svc 0
        0xd280_0000, // again: mov x0, 0
        0xd280_0001, // mov x1, 0
        0xd280_0002, // mov x2, 0
        0xd280_0003, // mov x3, 0
        0xd280_0928, // mov x8, ppoll
        0xd400_0001, // svc 0
        0x17ff_fffa, // b again
    ];
    match std::env::consts::ARCH {
        "x86_64" => Some((62, X86_64.concat())),
        "aarch64" => Some((183, AARCH64.map(u32::to_le_bytes).concat())),
        _ => None,
    }
}

/// The executable file; `None` on other processors.
pub(in crate::docker) fn program() -> Option<Vec<u8>> {
    const ADDRESS: u64 = 0x40_0000;
    const HEADER: u16 = 64;
    const SEGMENT: u16 = 56;
    let (machine, code) = code()?;
    let start = u64::from(HEADER + SEGMENT);
    let size = start + code.len() as u64;
    let mut file = b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0".to_vec();
    // An executable of version 1, with one program header and no sections.
    file.extend([2, machine, 1, 0].map(u16::to_le_bytes).concat());
    file.extend(
        [ADDRESS + start, HEADER.into(), 0]
            .map(u64::to_le_bytes)
            .concat(),
    );
    file.extend(
        [0, 0, HEADER, SEGMENT, 1, 0, 0, 0]
            .map(u16::to_le_bytes)
            .concat(),
    );
    // The whole file is loaded, to be read and executed.
    file.extend([1, 5].map(u32::to_le_bytes).concat());
    file.extend(
        [0, ADDRESS, ADDRESS, size, size, 0x1_0000]
            .map(u64::to_le_bytes)
            .concat(),
    );
    file.extend(code);
    Some(file)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;
    use std::time::{Duration, Instant};

    #[test]
    fn program_ignores_its_children_and_sleeps() {
        let Some(program) = super::program() else {
            return;
        };
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("pause");
        fs::write(&path, program).unwrap();
        fs::set_permissions(&path, PermissionsExt::from_mode(0o755)).unwrap();
        let end = Instant::now() + Duration::from_secs(20);
        // A child of another test may hold the file open for a moment.
        let mut child = loop {
            match std::process::Command::new(&path).spawn() {
                Ok(child) => break child,
                Err(error) => assert!(Instant::now() < end, "{error}"),
            }
        };
        let is_settled = || {
            let status = fs::read_to_string(format!("/proc/{}/status", child.id())).unwrap();
            let ignored = status
                .lines()
                .find_map(|line| line.strip_prefix("SigIgn:\t"));
            let ignored = u64::from_str_radix(ignored.unwrap(), 16).unwrap();
            ignored & (1 << 16) != 0 && status.contains("State:\tS")
        };
        while !is_settled() && Instant::now() < end {
            std::thread::sleep(Duration::from_millis(5));
        }
        let has_settled = is_settled();
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(has_settled);
    }
}
