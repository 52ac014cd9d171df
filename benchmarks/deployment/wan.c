/* Forwards IPv4 packets between TUN devices, with delay, random loss and rate limits. `links.py` compiles and runs it.

       wan ROUND_TRIP_S LOSS SEED UP_MBIT DOWN_MBIT [UP_MBIT DOWN_MBIT]...

       sender --> loss --> its uplink --> half the round trip --> the receiver's downlink --> receiver

   Host N, from 1, has the device wanN and an address that ends in N. The program prints a line when the devices exist,
   and ends with its standard input. It replaces netem, which not every kernel has. */
#include <fcntl.h>
#include <net/if.h>
#include <linux/if_tun.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <time.h>
#include <unistd.h>

enum { MAX_HOSTS = 16, MTU = 1500, DESTINATION_BYTE = 19 };
static const double QUEUE_S = 0.15; /* a link drops a packet that would wait longer (tail drop) */
static const int TICK_MS = 2;       /* packets are handled in batches, to leave the CPU to the nodes */

typedef struct Packet {
    struct Packet *next;
    double due_s;
    ssize_t size;
    unsigned char data[MTU];
} Packet;

typedef struct {
    Packet *first, *last;
    double mbit, free_s;
} Link;

static Link uplinks[MAX_HOSTS], downlinks[MAX_HOSTS];
static struct pollfd inputs[1 + MAX_HOSTS] = {{STDIN_FILENO, POLLIN, 0}}, *const devices = inputs + 1;
static int hosts, queued;

static double now_s(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static void enqueue(Link *link, Packet *packet, double arrival_s, double delay_s) {
    if (link->free_s < arrival_s) link->free_s = arrival_s;
    if (link->free_s > arrival_s + QUEUE_S) {
        free(packet);
        return;
    }
    link->free_s += packet->size * 8e-6 / link->mbit;
    packet->due_s = link->free_s + delay_s;
    packet->next = NULL;
    *(link->first ? &link->last->next : &link->first) = packet;
    link->last = packet;
    queued++;
}

/* The earliest packet that is due on any of the links, so that a full queue favours no host. */
static Packet *dequeue(Link *links, double time_s) {
    Link *earliest = NULL;
    for (Link *link = links; link < links + hosts; link++) {
        if (link->first && link->first->due_s <= time_s) {
            earliest = link;
            time_s = link->first->due_s;
        }
    }
    if (!earliest) return NULL;
    Packet *packet = earliest->first;
    earliest->first = packet->next;
    queued--;
    return packet;
}

static int receiver(const Packet *packet) { return packet->data[DESTINATION_BYTE] - 1; }

static void read_packets(int host, double loss, double delay_s) {
    Packet packet;
    while ((packet.size = read(devices[host].fd, packet.data, MTU)) > DESTINATION_BYTE) {
        int is_routable = packet.data[0] >> 4 == 4 && receiver(&packet) >= 0 && receiver(&packet) < hosts;
        if (!is_routable || drand48() < loss) continue;
        Packet *copy = malloc(sizeof packet);
        if (!copy) abort();
        enqueue(&uplinks[host], memcpy(copy, &packet, sizeof packet), now_s(), delay_s);
    }
}

static void deliver_packets(double time_s) {
    Packet *packet;
    while ((packet = dequeue(uplinks, time_s))) enqueue(&downlinks[receiver(packet)], packet, packet->due_s, 0);
    while ((packet = dequeue(downlinks, time_s))) {
        if (write(devices[receiver(packet)].fd, packet->data, packet->size) < 0) perror("wan: lost a packet");
        free(packet);
    }
}

int main(int count, char **arguments) {
    hosts = (count - 4) / 2;
    if (hosts < 1 || hosts > MAX_HOSTS) {
        fprintf(stderr, "wan: give the rates of 1 to %d hosts\n", MAX_HOSTS);
        return 2;
    }
    double delay_s = atof(arguments[1]) / 2, loss = atof(arguments[2]);
    srand48(atol(arguments[3]));
    for (int host = 0; host < hosts; host++) {
        struct ifreq request = {.ifr_flags = IFF_TUN | IFF_NO_PI};
        snprintf(request.ifr_name, IFNAMSIZ, "wan%d", host + 1);
        devices[host] = (struct pollfd){open("/dev/net/tun", O_RDWR | O_NONBLOCK), POLLIN, 0};
        if (devices[host].fd < 0 || ioctl(devices[host].fd, TUNSETIFF, &request)) {
            perror("wan: /dev/net/tun");
            return 1;
        }
        uplinks[host].mbit = atof(arguments[4 + 2 * host]);
        downlinks[host].mbit = atof(arguments[5 + 2 * host]);
    }
    puts("ready");
    fflush(stdout);
    while (!inputs[0].revents) {
        if (queued) usleep(1000 * TICK_MS);
        poll(inputs, 1 + hosts, queued ? 0 : -1);
        for (int host = 0; host < hosts; host++) {
            if (devices[host].revents) read_packets(host, loss, delay_s);
        }
        deliver_packets(now_s());
    }
}
