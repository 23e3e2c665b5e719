/* Preloaded, this applies the rules of the file system that FILE_SYSTEM names to all regular files.
 *
 * nfs      flock is a byte-range lock, so an exclusive one needs write access (flock(2), "NFS details"). An
 *          open file that is deleted or replaced first gets a hidden name, until it is closed (nfs_rename
 *          and nfs_sillyrename in Linux).
 * smb      flock is a byte-range lock, and locks forbid I/O through other descriptors (flock(2), "CIFS
 *          details"). A directory with an open file cannot be renamed. A rename over an open file fails, but
 *          deletes that file (cifs_rename2). A deleted file occupies its directory until it is closed. There
 *          are no modes.
 * sandbox  There is no F_OFD_SETLK, and fallocate is not implemented.
 * direct   There are no shared memory maps, as under FUSE with direct_io.
 * nolock   NFS without its lock service.
 *
 * None of them has fallocate or O_TMPFILE. Only the files that this process has open count as open.
 */
#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#define NEXT(name) \
    static __typeof__(&name) next; \
    if (!next) next = (__typeof__(&name))dlsym(RTLD_NEXT, #name)
#define FAIL(number) (errno = (number), -1)
#define HIDDEN "/.nfs"

static int is(const char *name) {
    const char *chosen = getenv("FILE_SYSTEM");
    return chosen && !strcmp(chosen, name);
}

static int is_network(void) { return is("nfs") || is("smb"); }

static int is_file(int fd) {
    struct stat about;
    return fstat(fd, &about) == 0 && S_ISREG(about.st_mode);
}

static void path_of(int fd, char *path) {
    char link[64];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t size = readlink(link, path, PATH_MAX - 1);
    path[size < 0 ? 0 : size] = 0;
}

/* Whether an open file's path continues `path` with this character: 0 for itself, '/' for one inside it. */
static int is_open(const char *path, char following) {
    char real[PATH_MAX], other[PATH_MAX];
    if (!realpath(path, real)) return 0;
    size_t size = strlen(real);
    int found = 0;
    DIR *all = opendir("/proc/self/fd");
    for (struct dirent *one; !found && (one = readdir(all));) {
        path_of(atoi(one->d_name), other);
        found = !strncmp(real, other, size) && other[size] == following;
    }
    closedir(all);
    return found;
}

static int hide(const char *path) {
    NEXT(rename);
    char hidden[PATH_MAX + 32];
    struct stat about;
    if (!realpath(path, hidden) || stat(path, &about)) return -1;
    if (strstr(hidden, HIDDEN)) return FAIL(EBUSY);
    sprintf(strrchr(hidden, '/'), HIDDEN "%lx", (unsigned long)about.st_ino);
    return next(path, hidden);
}

int rename(const char *from, const char *to) {
    NEXT(rename);
    if (is("smb") && is_open(from, '/')) return FAIL(EACCES);
    if (is_network() && is_open(to, 0) && (hide(to) || is("smb"))) return FAIL(EACCES);
    return next(from, to);
}

int unlink(const char *path) {
    NEXT(unlink);
    return is_network() && is_open(path, 0) ? hide(path) : next(path);
}

int unlinkat(int fd, const char *name, int flags) {
    NEXT(unlinkat);
    char path[PATH_MAX];
    snprintf(path, sizeof path, "/proc/self/fd/%d/%s", fd, name);
    return is_network() && !flags && is_open(path, 0) ? hide(path) : next(fd, name, flags);
}

int close(int fd) {
    NEXT(close);
    char path[PATH_MAX];
    path_of(fd, path);
    int result = next(fd);
    if (strstr(path, HIDDEN)) unlink(path);
    return result;
}

int flock(int fd, int how) {
    NEXT(flock);
    if (is("nolock")) return FAIL(ENOLCK);
    if (!is_network() || !is_file(fd)) return next(fd, how);
    struct flock whole = {.l_type = how & LOCK_EX ? F_WRLCK : how & LOCK_SH ? F_RDLCK : F_UNLCK};
    return fcntl(fd, how & LOCK_NB ? F_OFD_SETLK : F_OFD_SETLKW, &whole);
}

#define THIRD_ARGUMENT(type, name, second) \
    va_list rest; \
    va_start(rest, second); \
    type name = va_arg(rest, type); \
    va_end(rest)

int fcntl64(int fd, int command, ...) {
    NEXT(fcntl64);
    THIRD_ARGUMENT(void *, argument, command);
    return is("sandbox") && command == F_OFD_SETLK ? FAIL(EINVAL) : next(fd, command, argument);
}

int open64(const char *path, int flags, ...) {
    NEXT(open64);
    THIRD_ARGUMENT(int, mode, flags);
    return (flags & O_TMPFILE) == O_TMPFILE ? FAIL(EOPNOTSUPP) : next(path, flags, mode);
}

static int is_locked(int fd, short type, off_t at, size_t size) {
    if (!is("smb") || !size || !is_file(fd)) return 0;
    struct flock range = {.l_type = type, .l_start = at < 0 ? lseek(fd, 0, SEEK_CUR) : at, .l_len = size};
    return !fcntl(fd, F_OFD_GETLK, &range) && range.l_type != F_UNLCK;
}

#define TRANSFER(name, type, at, parameters, arguments) \
    ssize_t name parameters { \
        NEXT(name); \
        return is_locked(fd, type, at, size) ? FAIL(EACCES) : next arguments; \
    }
TRANSFER(read, F_RDLCK, -1, (int fd, void *data, size_t size), (fd, data, size))
TRANSFER(pread, F_RDLCK, at, (int fd, void *data, size_t size, off_t at), (fd, data, size, at))
TRANSFER(pread64, F_RDLCK, at, (int fd, void *data, size_t size, off64_t at), (fd, data, size, at))
TRANSFER(write, F_WRLCK, -1, (int fd, const void *data, size_t size), (fd, data, size))
TRANSFER(pwrite, F_WRLCK, at, (int fd, const void *data, size_t size, off_t at), (fd, data, size, at))
TRANSFER(pwrite64, F_WRLCK, at, (int fd, const void *data, size_t size, off64_t at), (fd, data, size, at))

int fallocate64(int fd, int mode, off64_t from, off64_t length) {
    return FAIL(is("sandbox") ? ENOSYS : EOPNOTSUPP);
}

int posix_fallocate64(int fd, off64_t from, off64_t length) {
    NEXT(posix_fallocate64);
    return is("sandbox") ? ENOSYS : next(fd, from, length); /* glibc hides only EOPNOTSUPP */
}

int fchmod(int fd, mode_t mode) {
    NEXT(fchmod);
    return is("smb") ? FAIL(EPERM) : next(fd, mode);
}

#define MAP(name) \
    void *name(void *address, size_t size, int protection, int flags, int fd, off_t at) { \
        NEXT(name); \
        if (flags & MAP_SHARED && is("direct") && is_file(fd)) return errno = ENODEV, MAP_FAILED; \
        return next(address, size, protection, flags, fd, at); \
    }
MAP(mmap)
MAP(mmap64)
