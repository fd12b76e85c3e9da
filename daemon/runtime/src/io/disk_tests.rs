//! Both ways to reach files do the same, on the file system of the temporary directory.

use std::fs;
use std::future::{Future, ready};
use std::path::Path;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use storage_segments::aligned_buffer::AlignedBuffer;
use storage_segments::disk::{Disk, DiskError, OpenMode, Resize};
use storage_segments::notify::unless;

use super::blocking::Flush;
use super::disk::{FileDisk, FileDriver};
use super::file_system::FileSystem;
use super::helper_thread::{Completion, Helper};
use super::probe::{Abilities, probe};
use crate::mail::mailbox;
use crate::test_directory::TestDirectory;

const PLAIN: OpenMode = OpenMode {
    create: true,
    write: true,
    durable: false,
    direct: false,
};

const JOURNAL: OpenMode = OpenMode {
    create: true,
    write: true,
    durable: true,
    direct: true,
};

/// Runs the test once per driver, per answer of the operator about direct I/O and per flush.
fn with_disks<F: Future<Output = ()>>(test: impl Fn(FileDisk, Rc<TestDirectory>) -> F) {
    for driver in [FileDriver::Ring, FileDriver::Thread] {
        for direct in [true, false] {
            for flush in [Flush::Data, Flush::Inode] {
                run(driver, (direct, flush), &test);
            }
        }
    }
}

fn run<F: Future<Output = ()>>(
    driver: FileDriver,
    (direct, flush): (bool, Flush),
    test: impl Fn(FileDisk, Rc<TestDirectory>) -> F,
) {
    run_as(FileSystem::Ext4, driver, (direct, flush), test);
}

fn run_as<F: Future<Output = ()>>(
    file_system: FileSystem,
    driver: FileDriver,
    (direct, flush): (bool, Flush),
    test: impl Fn(FileDisk, Rc<TestDirectory>) -> F,
) {
    let mut runtime = monoio::RuntimeBuilder::<monoio::FusionDriver>::new()
        .enable_timer()
        .build()
        .unwrap();
    runtime.block_on(async {
        let directory = Rc::new(TestDirectory::new("disk"));
        let (mut receiver, bell) = mailbox::<Completion>().unwrap();
        let helper = Helper::new("test".to_owned(), 2, &receiver.mailbox(), |job| job).unwrap();
        bell.set_nonblocking(monoio::utils::is_legacy()).unwrap();
        let mut bell = monoio::net::UnixStream::from_std(bell).unwrap();
        monoio::spawn(async move {
            loop {
                receiver.drain(|completion| completion());
                receiver.prepare_sleep();
                let (result, _) = monoio::io::AsyncReadRent::read(&mut bell, vec![0; 8]).await;
                result.unwrap();
            }
        });
        let probed = probe(directory.path(), direct).unwrap();
        let abilities = Abilities {
            flush,
            file_system,
            ..probed
        };
        let root = directory.path().to_owned();
        let disk = FileDisk::new(root, driver, abilities, helper);
        // Kept here: a test that does not use it would drop it at once.
        test(disk, Rc::clone(&directory)).await;
    });
}

fn filled(disk: &FileDisk, byte: u8) -> AlignedBuffer {
    let block = usize::try_from(disk.alignment_bytes()).unwrap();
    let mut buffer = AlignedBuffer::with_capacity(2 * block);
    buffer.extend_from_slice(&vec![byte; 2 * block]);
    buffer
}

#[test]
fn what_is_written_is_read_and_a_read_at_the_end_is_short() {
    with_disks(|disk, _directory| async move {
        let file = disk.open("journal/shard-000/a", JOURNAL).await.unwrap();
        let block = disk.alignment_bytes();
        let (written, buffer) = disk.write(&file, u64::from(block), filled(&disk, 7)).await;
        written.unwrap();
        assert_eq!(buffer.len(), 2 * usize::try_from(block).unwrap());
        let room = AlignedBuffer::with_capacity(8 * 4096);
        let (count, buffer) = disk.read(&file, u64::from(block), room, 4 * block).await;
        assert_eq!(count, Ok(2 * block));
        assert_eq!(buffer.len(), 2 * usize::try_from(block).unwrap());
        assert!(buffer.as_slice().iter().all(|byte| *byte == 7));
        let (count, buffer) = disk.read(&file, u64::from(9 * block), buffer, block).await;
        assert_eq!(count, Ok(0));
        assert!(buffer.is_empty());
        disk.sync(&file).await.unwrap();
    });
}

/// Flags of the open files of this process below `directory`, as the kernel tells them.
fn open_flags(directory: &Path) -> Vec<i32> {
    let descriptors = fs::read_dir("/proc/self/fd").unwrap().flatten();
    let ours = descriptors.filter(|entry| {
        fs::read_link(entry.path()).is_ok_and(|target| target.starts_with(directory))
    });
    ours.map(|entry| {
        let name = entry.file_name().into_string().unwrap();
        let told = fs::read_to_string(format!("/proc/self/fdinfo/{name}")).unwrap();
        let flags = told.lines().find_map(|line| line.strip_prefix("flags:"));
        i32::from_str_radix(flags.unwrap().trim(), 8).unwrap()
    })
    .collect()
}

#[test]
fn a_durable_write_flushes_what_the_file_system_needs_and_no_more() {
    with_disks(|disk, directory| async move {
        let _file = disk.open("ring", JOURNAL).await.unwrap();
        let flags = open_flags(directory.path());
        assert_eq!(flags.len(), 1);
        let is_direct = flags[0] & libc::O_DIRECT != 0;
        let expected = match disk.abilities().flush {
            _ if !is_direct => 0,
            Flush::Data => libc::O_DSYNC,
            Flush::Inode => libc::O_SYNC,
        };
        assert_eq!(flags[0] & libc::O_SYNC, expected);
    });
}

#[test]
fn an_unproven_file_system_gets_buffered_writes_and_one_flush_at_a_time() {
    let test = |disk: FileDisk, directory: Rc<TestDirectory>| async move {
        let first = disk.open("ring", JOURNAL).await.unwrap();
        assert_eq!(open_flags(directory.path())[0] & libc::O_DIRECT, 0);
        let second = disk.open("ring", JOURNAL).await.unwrap();

        // This flush starts, but cannot end before it is polled again.
        let mut flush = pin!(async { disk.sync(&first).await.unwrap() });
        assert!(unless(flush.as_mut(), ready(())).await.is_some());
        let mut write = pin!(disk.write(&second, 0, filled(&disk, 7)));
        let timeout = crate::task::sleep(Duration::from_millis(200));
        assert!(unless(timeout, write.as_mut()).await.is_none());
        flush.await;
        write.await.0.unwrap();
    };
    for file_system in [
        FileSystem::Other,
        FileSystem::Unknown,
        FileSystem::Ext4SkippingFlushes,
    ] {
        run_as(file_system, FileDriver::Thread, (true, Flush::Data), test);
    }
}

#[test]
fn plain_files_take_any_length() {
    with_disks(|disk, _directory| async move {
        let file = disk.open("odd", PLAIN).await.unwrap();
        let mut buffer = AlignedBuffer::with_capacity(100);
        buffer.extend_from_slice(b"odd length");
        let (written, buffer) = disk.write(&file, 3, buffer).await;
        written.unwrap();
        disk.sync(&file).await.unwrap();
        let (count, buffer) = disk.read(&file, 7, buffer, 100).await;
        assert_eq!(count, Ok(6));
        assert_eq!(buffer.as_slice(), b"length");
    });
}

#[test]
fn names_appear_move_and_go() {
    with_disks(|disk, directory| async move {
        let missing = disk
            .open(
                "a/b",
                OpenMode {
                    create: false,
                    ..PLAIN
                },
            )
            .await;
        assert!(matches!(missing, Err(DiskError::NotFound { .. })));
        assert_eq!(disk.list("a").await, Ok(Vec::new()));
        let file = disk.open("a/b", PLAIN).await.unwrap();
        disk.resize(&file, Resize::SetLength(5000)).await.unwrap();
        disk.resize(&file, Resize::Reserve(4096)).await.unwrap();
        disk.open("a/sub/c", PLAIN).await.unwrap();
        let names: Vec<_> = disk.list("a").await.unwrap();
        let shown: Vec<_> = names
            .iter()
            .map(|entry| (entry.name.as_str(), entry.length_bytes, entry.is_directory))
            .collect();
        assert_eq!(shown, [("b", 5000, false), ("sub", 0, true)]);
        disk.rename("a/b", "d/e").await.unwrap();
        assert!(directory.path().join("d/e").exists());
        let busy = disk.remove("a").await;
        assert!(matches!(busy, Err(DiskError::Io { .. })), "{busy:?}");
        disk.remove("a/sub/c").await.unwrap();
        disk.remove("a/sub").await.unwrap();
        disk.remove("a").await.unwrap();
        let gone = disk.remove("a").await;
        assert!(matches!(gone, Err(DiskError::NotFound { .. })));
    });
}

#[test]
fn many_writes_at_once_all_arrive() {
    with_disks(|disk, _directory| async move {
        let file = disk.open("many", JOURNAL).await.unwrap();
        let step = 2 * u64::from(disk.alignment_bytes());
        let tasks: Vec<_> = (0..200_u8)
            .map(|number| {
                let (disk, file) = (disk.clone(), file.clone());
                monoio::spawn(async move {
                    let position = u64::from(number) * step;
                    disk.write(&file, position, filled(&disk, number)).await.0
                })
            })
            .collect();
        for task in tasks {
            task.await.unwrap();
        }
        for number in 0..200_u8 {
            let room = AlignedBuffer::with_capacity(4096);
            let position = u64::from(number) * step;
            let (count, buffer) = disk
                .read(&file, position, room, disk.alignment_bytes())
                .await;
            assert_eq!(count, Ok(disk.alignment_bytes()));
            assert_eq!(buffer.as_slice().first(), Some(&number));
        }
    });
}

#[test]
fn a_write_to_a_full_device_says_so() {
    // /dev/full answers every write with ENOSPC.
    for driver in [FileDriver::Ring, FileDriver::Thread] {
        run(driver, (false, Flush::Data), |disk, directory| async move {
            let link = directory.path().join("full");
            std::os::unix::fs::symlink("/dev/full", link).unwrap();
            let file = disk.open("full", PLAIN).await.unwrap();
            let (written, buffer) = disk.write(&file, 0, filled(&disk, 1)).await;
            assert!(
                matches!(written, Err(DiskError::Full { .. })),
                "{written:?}"
            );
            assert!(!buffer.is_empty());
        });
    }
}
