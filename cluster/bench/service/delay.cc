// A preloaded library that slows down TCP traffic and syncs; see delay.ts.
//
// BENCH_DELAYS names a file with two 32-bit integers: the one-way network delay and the duration of a sync, in microseconds.
// Every process maps the file, so a change takes effect immediately.

#include <cerrno>
#include <csignal>
#include <cstdint>
#include <cstdlib>
#include <deque>
#include <dlfcn.h>
#include <fcntl.h>
#include <mutex>
#include <poll.h>
#include <string>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/timerfd.h>
#include <sys/uio.h>
#include <thread>
#include <unistd.h>

#define REAL(name) ([] { static auto real = (decltype(&name))dlsym(RTLD_NEXT, #name); return real; }())

namespace {

struct Delays {
  int32_t networkUs, syncUs;
};
const Delays NONE = {};
const volatile Delays *delays = &NONE;

__attribute__((constructor)) void mapDelays() {
  int fd = open(getenv("BENCH_DELAYS"), O_RDONLY);
  void *mapped = mmap(nullptr, sizeof(Delays), PROT_READ, MAP_SHARED, fd, 0);
  if (mapped != MAP_FAILED) delays = (Delays *)mapped;
  close(fd);
}

timespec after(int64_t us) {
  timespec now;
  clock_gettime(CLOCK_MONOTONIC, &now);
  int64_t ns = now.tv_nsec + us * 1000;
  return {now.tv_sec + ns / 1000000000, ns % 1000000000};
}

template <class Call> auto slowIf(bool isSync, Call call) {
  if (!isSync || delays->syncUs == 0) return call();
  timespec end = after(delays->syncUs);
  auto result = call();
  while (clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &end, nullptr) == EINTR) {}
  return result;
}

bool writesDurably(int fd) { return delays->syncUs > 0 && (fcntl(fd, F_GETFL) & O_DSYNC); }

// Holds back outgoing messages, which a background thread sends when they are due. The sender never waits.
class Outbox {
  struct Message {
    int fd;  // A duplicate, because the sender may close its descriptor first.
    timespec due;
    std::string bytes;
  };
  std::mutex mutex;
  std::deque<Message> queue;
  int timer = timerfd_create(CLOCK_MONOTONIC, TFD_CLOEXEC);

  void arm() {
    itimerspec due = {{}, queue.front().due};
    timerfd_settime(timer, TFD_TIMER_ABSTIME, &due, nullptr);
  }

  static void deliver(const Message &message) {
    for (size_t at = 0; at < message.bytes.size();) {
      ssize_t sent = REAL(send)(message.fd, &message.bytes[at], message.bytes.size() - at, MSG_NOSIGNAL);
      pollfd writable = {message.fd, POLLOUT, 0};
      if (sent >= 0) at += sent;
      else if (errno == EAGAIN) poll(&writable, 1, -1);
      else break;
    }
    close(message.fd);
  }

  void run() {
    for (uint64_t expirations; read(timer, &expirations, sizeof expirations) > 0;) {
      std::unique_lock<std::mutex> lock(mutex);
      while (!queue.empty()) {
        const Message &message = queue.front();
        timespec now = after(0), due = message.due;
        if (std::make_pair(now.tv_sec, now.tv_nsec) < std::make_pair(due.tv_sec, due.tv_nsec)) {
          arm();
          break;
        }
        lock.unlock();
        deliver(message);
        lock.lock();
        queue.pop_front();
      }
    }
  }

 public:
  Outbox() {
    // PostgreSQL's signal handlers must run on its main thread.
    sigset_t all, previous;
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &previous);
    std::thread([this] { run(); }).detach();
    pthread_sigmask(SIG_SETMASK, &previous, nullptr);
  }

  ssize_t add(int fd, const iovec *parts, int count) {
    Message message = {fcntl(fd, F_DUPFD_CLOEXEC, 0), after(delays->networkUs), {}};
    if (message.fd < 0) return -1;
    for (int at = 0; at < count; at++) message.bytes.append((char *)parts[at].iov_base, parts[at].iov_len);
    ssize_t size = message.bytes.size();
    std::lock_guard<std::mutex> lock(mutex);
    queue.push_back(std::move(message));
    if (queue.size() == 1) arm();
    return size;
  }
};

// The network delay must not return to zero while a process runs, or new messages would overtake queued ones.
template <class Call> ssize_t transmit(int fd, const iovec *parts, int count, Call call) {
  int domain = 0;
  socklen_t size = sizeof domain;
  if (delays->networkUs > 0) getsockopt(fd, SOL_SOCKET, SO_DOMAIN, &domain, &size);
  if (domain != AF_INET) return slowIf(writesDurably(fd), call);
  static Outbox *outbox = new Outbox;
  return outbox->add(fd, parts, count);
}

}  // namespace

extern "C" {

int fsync(int fd) { return slowIf(true, [&] { return REAL(fsync)(fd); }); }

int fdatasync(int fd) { return slowIf(true, [&] { return REAL(fdatasync)(fd); }); }

ssize_t pwrite(int fd, const void *bytes, size_t size, off_t offset) {
  return slowIf(writesDurably(fd), [&] { return REAL(pwrite)(fd, bytes, size, offset); });
}

ssize_t pwrite64(int fd, const void *bytes, size_t size, off64_t offset) {
  return slowIf(writesDurably(fd), [&] { return REAL(pwrite64)(fd, bytes, size, offset); });
}

ssize_t write(int fd, const void *bytes, size_t size) {
  iovec part = {(void *)bytes, size};
  return transmit(fd, &part, 1, [&] { return REAL(write)(fd, bytes, size); });
}

ssize_t writev(int fd, const iovec *parts, int count) {
  return transmit(fd, parts, count, [&] { return REAL(writev)(fd, parts, count); });
}

ssize_t send(int fd, const void *bytes, size_t size, int flags) {
  iovec part = {(void *)bytes, size};
  return transmit(fd, &part, 1, [&] { return REAL(send)(fd, bytes, size, flags); });
}
}
