/* Lets file operations on io_uring end with EAGAIN, as on Linux 5.10, for LD_PRELOAD.

   A recent kernel repeats such an operation itself. So every second read, write and flush of a
   regular file becomes a receive on an empty socket, which the kernel completes with EAGAIN. One
   letter for each of them is appended to the file that BUSY_RING names. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <linux/io_uring.h>
#include <stdarg.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static long (*next_syscall)(long, ...);
static int empty_socket[2], report;

/* The ring that this thread has set up last. */
static __thread struct {
  long descriptor;
  const unsigned *head, *tail;
  unsigned entry_count;
  struct io_uring_sqe *entries;
  unsigned submitted[3];
} ring;

__attribute__((constructor)) static void open_report(void) {
  next_syscall = dlsym(RTLD_NEXT, "syscall");
  report = open(getenv("BUSY_RING"), O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0600);
  if (report < 0 || socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, empty_socket)) abort();
}

static void *map_part(size_t bytes, off_t part) {
  void *start = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_SHARED, ring.descriptor, part);
  if (start == MAP_FAILED) abort();
  return start;
}

static void map_ring(long descriptor, const struct io_uring_params *layout) {
  ring.descriptor = descriptor;
  const char *start = map_part(sysconf(_SC_PAGESIZE), IORING_OFF_SQ_RING);
  ring.head = (const unsigned *)(start + layout->sq_off.head);
  ring.tail = (const unsigned *)(start + layout->sq_off.tail);
  ring.entry_count = layout->sq_entries;
  ring.entries = map_part(ring.entry_count * sizeof *ring.entries, IORING_OFF_SQES);
}

static void replace_every_second(struct io_uring_sqe *entry) {
  static const int opcodes[] = {IORING_OP_READ, IORING_OP_WRITE, IORING_OP_FSYNC};
  static char buffer;
  struct stat file;
  for (int kind = 0; kind < 3; kind++) {
    if (entry->opcode != opcodes[kind] || fstat(entry->fd, &file) || !S_ISREG(file.st_mode) ||
        ring.submitted[kind]++ % 2)
      continue;
    *entry = (struct io_uring_sqe){.opcode = IORING_OP_RECV,
                                   .fd = empty_socket[0],
                                   .addr = (unsigned long)&buffer,
                                   .len = 1,
                                   .msg_flags = MSG_DONTWAIT,
                                   .user_data = entry->user_data};
    if (write(report, &"rwf"[kind], 1) != 1) abort();
  }
}

long syscall(long number, ...) {
  long words[6];
  va_list arguments;
  va_start(arguments, number);
  for (int index = 0; index < 6; index++) words[index] = va_arg(arguments, long);
  va_end(arguments);
  if (number == SYS_io_uring_enter && ring.entries && (int)words[0] == ring.descriptor)
    for (unsigned index = *ring.head; index != *ring.tail; index++)
      replace_every_second(&ring.entries[index % ring.entry_count]);
  long result = next_syscall(number, words[0], words[1], words[2], words[3], words[4], words[5]);
  if (number == SYS_io_uring_setup && result >= 0) map_ring(result, (void *)words[1]);
  return result;
}
