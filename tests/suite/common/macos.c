// Makes a program on Linux meet two properties of macOS.
#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <string.h>
#include <sys/socket.h>

// There is no /proc.
DIR *opendir(const char *path) {
    __typeof__(opendir) *real = dlsym(RTLD_NEXT, "opendir");
    if (strcmp(path, "/proc") == 0) {
        errno = ENOENT;
        return NULL;
    }
    return real(path);
}

// SO_REUSEADDR lets one address be bound beside the wildcard address. On Linux that takes SO_REUSEPORT.
int setsockopt(int descriptor, int level, int name, const void *value, socklen_t size) {
    __typeof__(setsockopt) *real = dlsym(RTLD_NEXT, "setsockopt");
    if (level == SOL_SOCKET && name == SO_REUSEADDR) {
        real(descriptor, level, SO_REUSEPORT, value, size);
    }
    return real(descriptor, level, name, value, size);
}
