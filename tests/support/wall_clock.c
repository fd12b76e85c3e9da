/* A wall clock that a test sets: put before a process with LD_PRELOAD.

   clock_gettime(CLOCK_REALTIME) is shifted by the seconds in the file that WALL_CLOCK names, a decimal
   number that is read anew each time; other clocks stay. Only for processes that reach the clock through
   the C library.

   The kernel reports a time service if the word "synchronized" follows the number. If the file that BOOT_ID
   names exists, it stands for the kernel's id of this boot. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/timex.h>
#include <time.h>
#include <unistd.h>

static long shift_seconds(int *is_synchronized) {
  const char *path = getenv("WALL_CLOCK");
  char text[48] = {0};
  int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
  if (file < 0) return 0;
  ssize_t length = read(file, text, sizeof text - 1);
  close(file);
  if (is_synchronized) *is_synchronized = strstr(text, "synchronized") != NULL;
  return length > 0 ? strtol(text, NULL, 10) : 0;
}

int clock_gettime(clockid_t clock, struct timespec *now) {
  int result = (int)syscall(SYS_clock_gettime, clock, now);
  if (result == 0 && clock == CLOCK_REALTIME) now->tv_sec += shift_seconds(NULL);
  return result;
}

time_t time(time_t *result) {
  struct timespec now;
  clock_gettime(CLOCK_REALTIME, &now);
  if (result) *result = now.tv_sec;
  return now.tv_sec;
}

int adjtimex(struct timex *state) {
  int is_synchronized = 0;
  shift_seconds(&is_synchronized);
  return is_synchronized ? TIME_OK : TIME_ERROR;
}

/* Hides the time services of the machine that runs the test. */
int statx(int directory, const char *path, int flags, unsigned mask, struct statx *result) {
  /* Rust probes for this call with a null path. */
  const char *volatile name = path;
  int is_hidden = name && (!strncmp(name, "/run/chrony", 11) || !strcmp(name, "/run/ntpd.pid") ||
                           !strcmp(name, "/run/systemd/timesync"));
  return (int)syscall(SYS_statx, directory, is_hidden ? "" : name, flags, mask, result);
}

int open64(const char *path, int flags, ...) {
  va_list arguments;
  va_start(arguments, flags);
  int mode = va_arg(arguments, int);
  va_end(arguments);
  const char *boot_id = getenv("BOOT_ID");
  if (boot_id && !strcmp(path, "/proc/sys/kernel/random/boot_id") && !access(boot_id, F_OK)) path = boot_id;
  return openat64(AT_FDCWD, path, flags, mode);
}
