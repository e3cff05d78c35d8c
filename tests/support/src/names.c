// Answers for the names under `.test` from the file that TENURE_TEST_NAMES names. It has a delay in
// seconds, and an IP address. A lookup that waits sees each change of the file.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **found) {
    __typeof__(getaddrinfo) *real = dlsym(RTLD_NEXT, "getaddrinfo");
    const char *domain = name ? strrchr(name, '.') : NULL;
    if (!domain || strcmp(domain, ".test") != 0) {
        return real(name, service, hints, found);
    }
    for (long waited_ms = 0;; waited_ms += 10) {
        long seconds;
        char ip[64];
        FILE *file = fopen(getenv("TENURE_TEST_NAMES"), "r");
        int fields = file ? fscanf(file, "%ld %63s", &seconds, ip) : 0;
        if (file) {
            fclose(file);
        }
        if (fields == 2 && waited_ms >= seconds * 1000) {
            return strcmp(ip, "none") == 0 ? EAI_AGAIN : real(ip, service, hints, found);
        }
        usleep(10000);
    }
}
