/* Preloaded into a server, this lets the cell change the server's clocks while it runs.
 *
 * The file named by CELL_CLOCK holds a `struct setting`. The waits that Python and its event loops
 * use are translated too: otherwise a deadline from the false clock would meet the kernel's.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <time.h>

#define REAL(name) ({ \
    static __typeof__(name) *found; \
    found ? found : (found = dlsym(RTLD_NEXT, #name)); })

static volatile struct setting { double rate, monotonic_jump_s, wall_jump_s; } *setting;

__attribute__((constructor)) static void map_setting(void) {
    int file = open(getenv("CELL_CLOCK"), O_RDONLY | O_CLOEXEC);
    setting = mmap(NULL, sizeof *setting, PROT_READ, MAP_SHARED, file, 0);
    if (setting == MAP_FAILED) abort();
}

static double to_seconds(const struct timespec *time) { return time->tv_sec + time->tv_nsec / 1e9; }

static struct timespec to_timespec(double seconds) {
    return (struct timespec){seconds, (seconds - (time_t)seconds) * 1e9};
}

static double real_now(clockid_t clock) {
    struct timespec now;
    REAL(clock_gettime)(clock, &now);
    return to_seconds(&now);
}

/* Drift is added up piece by piece, so that a change of rate is not a jump. */
static double false_now(clockid_t clock) {
    static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
    static double last_s, drift_s;
    pthread_mutex_lock(&mutex);
    double now_s = real_now(CLOCK_MONOTONIC);
    if (last_s) drift_s += (now_s - last_s) * (setting->rate - 1);
    last_s = now_s;
    now_s = (clock == CLOCK_MONOTONIC ? now_s : real_now(clock)) + drift_s;
    pthread_mutex_unlock(&mutex);
    return now_s + (clock == CLOCK_REALTIME ? setting->wall_jump_s : setting->monotonic_jump_s);
}

static struct timespec real_deadline(clockid_t clock, const struct timespec *deadline) {
    return to_timespec(real_now(clock) + (to_seconds(deadline) - false_now(clock)) / setting->rate);
}

static int real_ms(int timeout_ms) {
    return timeout_ms > 0 ? timeout_ms / setting->rate + 0.5 : timeout_ms;
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    if (clock == CLOCK_MONOTONIC_COARSE) clock = CLOCK_MONOTONIC;
    if (!setting || (clock != CLOCK_MONOTONIC && clock != CLOCK_BOOTTIME && clock != CLOCK_REALTIME))
        return REAL(clock_gettime)(clock, now);
    *now = to_timespec(false_now(clock));
    return 0;
}

int sem_clockwait(sem_t *semaphore, clockid_t clock, const struct timespec *deadline) {
    struct timespec real = real_deadline(clock, deadline);
    return REAL(sem_clockwait)(semaphore, clock, &real);
}

/* Python and libuv set their condition variables to the monotonic clock. */
int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *mutex,
                           const struct timespec *deadline) {
    struct timespec real = real_deadline(CLOCK_MONOTONIC, deadline);
    return pthread_cond_clockwait(condition, mutex, CLOCK_MONOTONIC, &real);
}

int epoll_pwait(int poll, struct epoll_event *events, int count, int timeout_ms,
                const sigset_t *signals) {
    return REAL(epoll_pwait)(poll, events, count, real_ms(timeout_ms), signals);
}

int epoll_wait(int poll, struct epoll_event *events, int count, int timeout_ms) {
    return epoll_pwait(poll, events, count, timeout_ms, NULL);
}
