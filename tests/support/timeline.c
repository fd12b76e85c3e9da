/* Lets time pass for the processes that load this with LD_PRELOAD. The machine's clocks stay.

   The file that TIMELINE names holds the skipped seconds, as a native 64-bit integer. They are added
   to the wall clock and to the monotonic clock, so a broker takes them for time in which it ran. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static const volatile int64_t *skipped_seconds;
static int (*next_clock_gettime)(clockid_t, struct timespec *);
static long (*next_syscall)(long, ...);

__attribute__((constructor)) static void open_timeline(void) {
  next_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
  next_syscall = dlsym(RTLD_NEXT, "syscall");
  int file = open(getenv("TIMELINE"), O_RDONLY | O_CLOEXEC);
  skipped_seconds = mmap(NULL, sizeof *skipped_seconds, PROT_READ, MAP_SHARED, file, 0);
  if (skipped_seconds == MAP_FAILED) abort();
  close(file);
}

int clock_gettime(clockid_t clock, struct timespec *now) {
  int result = next_clock_gettime(clock, now);
  if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_MONOTONIC))
    now->tv_sec += *skipped_seconds;
  return result;
}

/* Rust's timed waits give the kernel an absolute deadline, which must be on the kernel's clock. */
long syscall(long number, ...) {
  long words[6];
  va_list arguments;
  va_start(arguments, number);
  for (int index = 0; index < 6; index++) words[index] = va_arg(arguments, long);
  va_end(arguments);
  struct timespec deadline;
  if (number == SYS_futex && ((int)words[1] & FUTEX_CMD_MASK) == FUTEX_WAIT_BITSET && words[3]) {
    deadline = *(const struct timespec *)words[3];
    deadline.tv_sec -= *skipped_seconds;
    if (deadline.tv_sec < 0) deadline.tv_sec = 0;
    words[3] = (long)&deadline;
  }
  return next_syscall(number, words[0], words[1], words[2], words[3], words[4], words[5]);
}
