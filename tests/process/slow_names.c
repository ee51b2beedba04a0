// A slow name server, loaded with LD_PRELOAD: each name below .test is 127.0.0.1, after six seconds.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <string.h>
#include <unistd.h>

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints,
                struct addrinfo **found) {
    __typeof__(getaddrinfo) *real = dlsym(RTLD_NEXT, "getaddrinfo");
    if (name && strstr(name, ".test")) {
        sleep(6);
        name = "127.0.0.1";
    }
    return real(name, service, hints, found);
}

// No address has a name.
int getnameinfo(const struct sockaddr *address, socklen_t length, char *host, socklen_t host_length,
                char *service, socklen_t service_length, int flags) {
    sleep(6);
    return EAI_NONAME;
}
