/* A minimal client that pulls the legacy table over many connections: the baseline for `gossipd.py load`.
 * Usage: client PORT CLIENTS SECONDS. Prints the number of answered pulls per second. */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <netinet/in.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

enum { CHUNK = 65536, EVENTS = 64 };

static double now(void)
{
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

/* Start a non-blocking connection to the node, and register it with epoll. */
static void start_pull(int poller, const struct sockaddr_in *node)
{
    int sock = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    struct epoll_event readable = {.events = EPOLLIN, .data.fd = sock};
    connect(sock, (const struct sockaddr *)node, sizeof *node); /* a failure shows up in read() */
    if (sock < 0 || epoll_ctl(poller, EPOLL_CTL_ADD, sock, &readable) < 0) {
        perror("call");
        exit(1);
    }
}

int main(int argc, char **argv)
{
    if (argc != 4) {
        fprintf(stderr, "usage: %s PORT CLIENTS SECONDS\n", argv[0]);
        return 2;
    }
    struct sockaddr_in node = {.sin_family = AF_INET,
                               .sin_port = htons(atoi(argv[1])),
                               .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    static char table[CHUNK];
    int poller = epoll_create1(EPOLL_CLOEXEC), open = atoi(argv[2]);
    long answered = 0;
    double began = now(), end = began + atof(argv[3]);
    for (int client = 0; client < open; client++)
        start_pull(poller, &node);
    while (open > 0) {
        struct epoll_event events[EVENTS];
        int ready = epoll_wait(poller, events, EVENTS, 10000);
        if (ready <= 0)
            return 1;
        for (int at = 0; at < ready; at++) {
            ssize_t size;
            while ((size = read(events[at].data.fd, table, CHUNK)) > 0)
                ;
            if (size < 0)
                continue; /* not at EOF yet */
            close(events[at].data.fd);
            answered++;
            if (now() < end)
                start_pull(poller, &node);
            else
                open--;
        }
    }
    printf("%f\n", answered / (now() - began));
}
