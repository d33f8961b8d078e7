// Makes a program on Linux meet a property of macOS.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <sys/socket.h>

// SO_REUSEADDR lets one address be bound beside the wildcard address. On Linux that takes SO_REUSEPORT.
int setsockopt(int descriptor, int level, int name, const void *value, socklen_t size) {
    __typeof__(setsockopt) *real = dlsym(RTLD_NEXT, "setsockopt");
    if (level == SOL_SOCKET && name == SO_REUSEADDR) {
        real(descriptor, level, SO_REUSEPORT, value, size);
    }
    return real(descriptor, level, name, value, size);
}
