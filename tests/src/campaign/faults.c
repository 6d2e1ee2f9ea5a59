/* The fault campaign preloads this library into its servers. The variable TM_FAULTS names a file with five 64-bit
 * words, which the campaign can change at any time:
 *
 *   words[0]  nanoseconds to add to the wall clock
 *   words[1]  fsync: 0 works, 1 fails with EIO, 2 does nothing and reports success
 *   words[2]  microseconds by which each fsync takes longer
 *   words[3]  writes to files: 0 work, 1 fail with EIO, 2 write half of the data and then fail
 *   words[4]  reads of the table files of states: 0 work, 1 hang
 *
 * A failed fsync creates a folder with the name of that file and the suffix ".failed".
 *
 * Writes to standard output and standard error always work. The monotonic clock does not change. Waits do not change
 * either: if a deadline uses the wall clock, the library converts it to the real time. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/time.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

static volatile int64_t *words;
static char failed_mark[4096];
static int (*real_clock)(clockid_t, struct timespec *);
static int (*real_timedwait)(pthread_cond_t *, pthread_mutex_t *, const struct timespec *);
static int (*real_fsync)(int);
static int (*real_fdatasync)(int);
static ssize_t (*real_write)(int, const void *, size_t);
static ssize_t (*real_pwrite)(int, const void *, size_t, off_t);
static ssize_t (*real_pread)(int, void *, size_t, off_t);
static ssize_t (*real_writev)(int, const struct iovec *, int);

__attribute__((constructor)) static void begin(void) {
  real_clock = dlsym(RTLD_NEXT, "clock_gettime");
  real_timedwait = dlvsym(RTLD_NEXT, "pthread_cond_timedwait", "GLIBC_2.3.2");
  if (!real_timedwait) real_timedwait = dlsym(RTLD_NEXT, "pthread_cond_timedwait");
  real_fsync = dlsym(RTLD_NEXT, "fsync");
  real_fdatasync = dlsym(RTLD_NEXT, "fdatasync");
  real_write = dlsym(RTLD_NEXT, "write");
  real_pwrite = dlsym(RTLD_NEXT, "pwrite64");
  real_writev = dlsym(RTLD_NEXT, "writev");
  const char *path = getenv("TM_FAULTS");
  int fd = path ? open(path, O_RDONLY) : -1;
  if (fd < 0) return;
  snprintf(failed_mark, sizeof failed_mark, "%s.failed", path);
  void *map = mmap(0, 40, PROT_READ, MAP_SHARED, fd, 0);
  if (map != MAP_FAILED) words = map;
  close(fd);
}

static void add(struct timespec *t, int64_t ns) {
  int64_t all = (int64_t)t->tv_sec * 1000000000 + t->tv_nsec + ns;
  t->tv_sec = all / 1000000000;
  t->tv_nsec = all % 1000000000;
}

int clock_gettime(clockid_t id, struct timespec *t) {
  if (!real_clock) real_clock = dlsym(RTLD_NEXT, "clock_gettime");
  int done = real_clock(id, t);
  if (done == 0 && words && (id == CLOCK_REALTIME || id == CLOCK_REALTIME_COARSE)) add(t, words[0]);
  return done;
}

int gettimeofday(struct timeval *tv, void *zone) {
  (void)zone;
  struct timespec t;
  int done = clock_gettime(CLOCK_REALTIME, &t);
  tv->tv_sec = t.tv_sec;
  tv->tv_usec = t.tv_nsec / 1000;
  return done;
}

time_t time(time_t *out) {
  struct timespec t;
  clock_gettime(CLOCK_REALTIME, &t);
  if (out) *out = t.tv_sec;
  return t.tv_sec;
}

int pthread_cond_timedwait(pthread_cond_t *c, pthread_mutex_t *m, const struct timespec *until) {
  struct timespec t = *until;
  if (words) add(&t, -words[0]);
  return real_timedwait(c, m, &t);
}

static int sync_with(int (*real)(int), int fd) {
  /* In parts, so that a long delay ends when it is switched off. */
  for (int64_t waited = 0; words && waited < words[2]; waited += 10000) usleep(10000);
  if (words && words[1] == 1) {
    mkdir(failed_mark, 0700);
    errno = EIO;
    return -1;
  }
  if (words && words[1] == 2) return 0;
  return real(fd);
}

int fsync(int fd) { return sync_with(real_fsync, fd); }

int fdatasync(int fd) { return sync_with(real_fdatasync, fd); }

static int spoils(int fd) {
  struct stat at;
  return words && words[3] && fd > 2 && fstat(fd, &at) == 0 && S_ISREG(at.st_mode);
}

/* Returns the number of bytes to write before the error. If words[3] is 2, every other write stores half of its data.
 * All other writes fail at once. */
static size_t half(size_t size) {
  static _Thread_local int is_next;
  is_next = !is_next;
  return words[3] == 2 && is_next ? size / 2 : 0;
}

ssize_t write(int fd, const void *bytes, size_t size) {
  if (!real_write) real_write = dlsym(RTLD_NEXT, "write");
  if (!spoils(fd)) return real_write(fd, bytes, size);
  size = half(size);
  if (size > 0) return real_write(fd, bytes, size);
  errno = EIO;
  return -1;
}

ssize_t pwrite64(int fd, const void *bytes, size_t size, off_t at) {
  if (!real_pwrite) real_pwrite = dlsym(RTLD_NEXT, "pwrite64");
  if (!spoils(fd)) return real_pwrite(fd, bytes, size, at);
  /* Direct I/O accepts only whole blocks. */
  size = half(size) & ~(size_t)4095;
  if (size > 0) return real_pwrite(fd, bytes, size, at);
  errno = EIO;
  return -1;
}

ssize_t pwrite(int fd, const void *bytes, size_t size, off_t at) { return pwrite64(fd, bytes, size, at); }

static int is_state_table(int fd) {
  char link[64], path[4096] = {0};
  snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
  return readlink(link, path, sizeof path - 1) > 0 && strstr(path, "/state/") && strstr(path, ".sst");
}

ssize_t pread64(int fd, void *bytes, size_t size, off_t at) {
  if (!real_pread) real_pread = dlsym(RTLD_NEXT, "pread64");
  if (words && words[4] && is_state_table(fd))
    while (words[4]) usleep(10000);
  return real_pread(fd, bytes, size, at);
}

ssize_t pread(int fd, void *bytes, size_t size, off_t at) { return pread64(fd, bytes, size, at); }

ssize_t writev(int fd, const struct iovec *parts, int count) {
  if (!real_writev) real_writev = dlsym(RTLD_NEXT, "writev");
  if (!spoils(fd)) return real_writev(fd, parts, count);
  errno = EIO;
  return -1;
}
