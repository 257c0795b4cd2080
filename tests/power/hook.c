/* A library for LD_PRELOAD that reports each step below $POWER_ROOT to steps.py, and waits for the answer. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/uio.h>
#include <sys/un.h>
#include <unistd.h>

#define REAL(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))

/* The values of `Answer` in steps.py. */
enum { CONTINUE = 'c', SKIP = 's', DELAY = 'd' };

static const struct sockaddr_un ADDRESS = {AF_UNIX, "\0totora-power"};

static char report(const char *action, const char *path) {
    const char *root = getenv("POWER_ROOT");
    char line[PATH_MAX + 32], answer = CONTINUE;
    if (!root || strncmp(path, root, strlen(root)))
        return answer;
    int peer = socket(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0);
    while (connect(peer, (const struct sockaddr *)&ADDRESS, sizeof ADDRESS))
        if (errno != EINTR)
            abort(); /* A sync that returns unseen would make the cuts inconsistent. */
    snprintf(line, sizeof line, "%s %s", action, path + strlen(root));
    send(peer, line, strlen(line), MSG_NOSIGNAL);
    while (read(peer, &answer, 1) < 0 && errno == EINTR) {}
    close(peer);
    if (answer == DELAY)
        sleep(1);
    return answer;
}

static char report_descriptor(const char *action, int descriptor) {
    char name[64], path[PATH_MAX] = "";
    snprintf(name, sizeof name, "/proc/self/fd/%d", descriptor);
    return readlink(name, path, sizeof path - 1) < 0 ? CONTINUE : report(action, path);
}

static int sync_with(int (*real)(int), int descriptor) {
    if (report_descriptor("before-sync", descriptor) != SKIP && real(descriptor))
        return -1;
    report_descriptor("sync", descriptor);
    return 0;
}

static int report_success(int result, const char *action, const char *path) {
    if (!result)
        report(action, path);
    return result;
}

int fsync(int descriptor) { return sync_with(REAL(fsync), descriptor); }
int fdatasync(int descriptor) { return sync_with(REAL(fdatasync), descriptor); }
int rename(const char *old, const char *new) { return report_success(REAL(rename)(old, new), "rename", new); }
int link(const char *old, const char *new) { return report_success(REAL(link)(old, new), "link", new); }
int unlink(const char *path) { return report_success(REAL(unlink)(path), "unlink", path); }

/* The log writes and syncs in one call. The data is first written without the sync, so that a cut can tear it. */
ssize_t pwritev64v2(int descriptor, const struct iovec *parts, int count, off64_t offset, int flags) {
    ssize_t written = REAL(pwritev64v2)(descriptor, parts, count, offset, flags & ~RWF_DSYNC);
    if (written < 0 || !(flags & RWF_DSYNC))
        return written;
    if (report_descriptor("before-sync", descriptor) != SKIP)
        written = REAL(pwritev64v2)(descriptor, parts, count, offset, flags);
    if (written >= 0)
        report_descriptor("sync", descriptor);
    return written;
}
