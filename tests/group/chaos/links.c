// For LD_PRELOAD: a process with TENURE_TEST_SIDE=N connects to 127.0.0.N in place of 127.0.0.1. So each member reaches
// the others through proxies of its own, although all know each other by the same addresses.
#define _DEFAULT_SOURCE
#include <netinet/in.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

int connect(int fd, const struct sockaddr *address, socklen_t length) {
    const char *side = getenv("TENURE_TEST_SIDE");
    struct sockaddr_in changed;
    if (side && address->sa_family == AF_INET) {
        changed = *(const struct sockaddr_in *)address;
        if (changed.sin_addr.s_addr == htonl(INADDR_LOOPBACK)) {
            changed.sin_addr.s_addr = htonl(INADDR_LOOPBACK - 1 + atoi(side));
            address = (const struct sockaddr *)&changed;
        }
    }
    return syscall(SYS_connect, fd, address, length);
}
