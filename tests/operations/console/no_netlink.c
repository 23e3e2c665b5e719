// Preloaded into the browser of the tests. Without these sockets it does not notice new network interfaces, such as
// those of other tests, and does not drop its connections because of them (ERR_NETWORK_CHANGED).

#include <errno.h>
#include <linux/netlink.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

int socket(int domain, int type, int protocol) {
  if (domain == AF_NETLINK && protocol == NETLINK_ROUTE) {
    errno = EAFNOSUPPORT;
    return -1;
  }
  return syscall(SYS_socket, domain, type, protocol);
}
