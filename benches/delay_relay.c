// Forwards IPv4 packets between TUN devices after a fixed delay. It replaces `tc netem`, which many kernels omit.
//
// `delay_relay MICROSECONDS DEVICE...` creates the devices, prints one line, and runs until its standard input is closed.
// A packet whose destination address ends in N goes to the Nth device. Packets are never reordered. When the queue is
// full, the relay stops reading, and packets wait in the devices' queues.
#define _GNU_SOURCE
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/if.h>
#include <linux/if_tun.h>
#include <linux/virtio_net.h>
#include <poll.h>
#include <sched.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

enum { MAX_DEVICES = 8, SLOTS = 1024, HEADER = sizeof(struct virtio_net_hdr), PACKET = HEADER + 65536, IP_HEADER = 20 };

struct packet {
    struct packet *next;
    int64_t due_ns;
    int device;
    ssize_t size;
    unsigned char bytes[PACKET];
};

// Unused slots form a stack, so that the same few buffers stay in the CPU's cache.
static struct packet slots[SLOTS], *unused, *first, *last;
static int devices[MAX_DEVICES], device_count;

static int64_t now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000000LL + now.tv_nsec;
}

static int create_device(const char *name) {
    struct ifreq request = {.ifr_flags = IFF_TUN | IFF_NO_PI | IFF_VNET_HDR};
    snprintf(request.ifr_name, sizeof request.ifr_name, "%s", name);
    int device = open("/dev/net/tun", O_RDWR | O_NONBLOCK);
    // With offloads, the kernel skips checksums and segmentation, as it does on loopback.
    if (device < 0 || ioctl(device, TUNSETIFF, &request) || ioctl(device, TUNSETOFFLOAD, TUN_F_CSUM | TUN_F_TSO4))
        err(1, "cannot create TUN device %s", name);
    return device;
}

static void receive(int device, int64_t delay_ns) {
    struct packet *packet = unused;
    packet->size = read(device, packet->bytes, PACKET);
    if (packet->size < 0 && errno != EAGAIN) err(1, "cannot read from a TUN device");
    const unsigned char *ip = packet->bytes + HEADER;
    if (packet->size < HEADER + IP_HEADER || ip[0] >> 4 != 4) return;
    int number = ip[IP_HEADER - 1];
    if (number < 1 || number > device_count) return;
    unused = packet->next;
    packet->next = NULL;
    packet->device = devices[number - 1];
    packet->due_ns = now_ns() + delay_ns;
    *(first ? &last->next : &first) = packet;
    last = packet;
}

static void deliver_due_packets(void) {
    while (first && first->due_ns <= now_ns()) {
        struct packet *packet = first;
        if (write(packet->device, packet->bytes, packet->size) < 0) err(1, "cannot write to a TUN device");
        first = packet->next;
        packet->next = unused;
        unused = packet;
    }
}

int main(int argc, char **argv) {
    device_count = argc - 2;
    if (device_count < 2 || device_count > MAX_DEVICES) errx(2, "usage: delay_relay MICROSECONDS DEVICE DEVICE...");
    int64_t delay_ns = atoll(argv[1]) * 1000;
    struct pollfd watched[1 + MAX_DEVICES] = {{.fd = STDIN_FILENO, .events = POLLIN}};
    for (int i = 0; i < device_count; i++) {
        devices[i] = create_device(argv[2 + i]);
        watched[1 + i] = (struct pollfd){.fd = devices[i], .events = POLLIN};
    }
    for (int i = 0; i < SLOTS; i++) {
        slots[i].next = unused;
        unused = &slots[i];
    }
    prctl(PR_SET_TIMERSLACK, 1);
    if (sched_setscheduler(0, SCHED_FIFO, &(struct sched_param){.sched_priority = 1}))
        warn("no real-time priority, so the delay will grow under load");
    puts("ready");
    fflush(stdout);

    while (!watched[0].revents) {
        int64_t wait_ns = first ? first->due_ns - now_ns() : 0;
        if (wait_ns < 0) wait_ns = 0;
        struct timespec wait = {wait_ns / 1000000000, wait_ns % 1000000000};
        if (ppoll(watched, unused ? 1 + device_count : 1, first ? &wait : NULL, NULL) < 0 && errno != EINTR) err(1, "ppoll");
        for (int i = 0; i < device_count && unused; i++)
            if (watched[1 + i].revents) receive(devices[i], delay_ns);
        deliver_due_packets();
    }
    return 0;
}
