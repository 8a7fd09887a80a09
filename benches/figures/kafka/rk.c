/* Loads partition 0 of a topic through librdkafka, and prints one line of NAME=VALUE.
 *
 * build: cc -O2 -o rk rk.c -lrdkafka
 * usage: rk MODE BROKERS TOPIC RECORDS SIZE WARMUP-RECORDS SERVER-PID[,PID...] [SETTING=VALUE...]
 *
 *   produce   sends records as fast as they are acknowledged
 *   consume   reads records from offset 0
 *   ping      sends one record at a time, and times each
 *   firstack  sends one record, and prints the time of its acknowledgement
 */
#include <librdkafka/rdkafka.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

/* Values are slices of this many random bytes. */
#define POOL 4096
#define CONSUME_BATCH 10000
#define CONSUME_SECONDS_MAX 120

static long acknowledged, failed;
static const char *server_pids;
static char *pool;
static int size;

static void fail(const char *what, const char *why) {
    fprintf(stderr, "rk: %s: %s\n", what, why);
    exit(1);
}

static double seconds(clockid_t clock) {
    struct timespec time;
    clock_gettime(clock, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static double now(void) { return seconds(CLOCK_MONOTONIC); }

static double client_cpu(void) { return seconds(CLOCK_PROCESS_CPUTIME_ID); }

static double server_cpu(void) {
    double sum = 0;
    char *list = strdup(server_pids);
    for (char *pid = strtok(list, ","); pid; pid = strtok(NULL, ",")) {
        clockid_t clock;
        if (clock_getcpuclockid(atoi(pid), &clock)) fail(pid, "no such process: pass the server's process id");
        sum += seconds(clock);
    }
    free(list);
    return sum;
}

static void set(rd_kafka_conf_t *conf, const char *name, const char *value) {
    char error[512];
    if (rd_kafka_conf_set(conf, name, value, error, sizeof error)) fail(name, error);
}

static rd_kafka_t *open_client(rd_kafka_type_t type, rd_kafka_conf_t *conf) {
    char error[512];
    rd_kafka_t *client = rd_kafka_new(type, conf, error, sizeof error);
    if (!client) fail("create the client", error);
    return client;
}

static void delivered(rd_kafka_t *client, const rd_kafka_message_t *message, void *opaque) {
    (void)client, (void)opaque;
    *(message->err ? &failed : &acknowledged) += 1;
}

/* Sends records, and waits for all answers. */
static void send_records(rd_kafka_t *client, rd_kafka_topic_t *topic, long count) {
    long goal = acknowledged + failed + count;
    for (long i = 0; i < count; i++) {
        while (rd_kafka_produce(topic, 0, RD_KAFKA_MSG_F_COPY, pool + i * 7 % POOL, size, NULL, 0, NULL) == -1) {
            rd_kafka_resp_err_t error = rd_kafka_last_error();
            if (error != RD_KAFKA_RESP_ERR__QUEUE_FULL) fail("produce", rd_kafka_err2str(error));
            rd_kafka_poll(client, 1);
        }
        if (i % 1024 == 1023) rd_kafka_poll(client, 0);
    }
    while (acknowledged + failed < goal) rd_kafka_poll(client, 1);
}

static void produce(rd_kafka_t *client, rd_kafka_topic_t *topic, long count) {
    double own = client_cpu(), server = server_cpu(), begun = now();
    send_records(client, topic, count);
    double took = now() - begun;
    printf("records=%ld failed=%ld rec_s=%.0f mb_s=%.2f broker_cpu_s=%.2f client_cpu_s=%.2f\n", count, failed, count / took,
           count * (double)size / 1e6 / took, server_cpu() - server, client_cpu() - own);
}

static int ascending(const void *one, const void *other) {
    double a = *(const double *)one, b = *(const double *)other;
    return (a > b) - (a < b);
}

static void ping(rd_kafka_t *client, rd_kafka_topic_t *topic, long count) {
    double *times = calloc(count, sizeof *times), begun = now();
    for (long i = 0; i < count; i++) {
        double sent = now();
        send_records(client, topic, 1);
        times[i] = now() - sent;
    }
    double took = now() - begun;
    qsort(times, count, sizeof *times, ascending);
    printf("records=%ld failed=%ld rec_s=%.0f p50_us=%.0f p99_us=%.0f\n", count, failed, count / took, times[count / 2] * 1e6,
           times[count * 99 / 100] * 1e6);
}

/* The rate `mb_s_excl` leaves out the time until the first record arrives. */
static void consume(rd_kafka_conf_t *conf, const char *topic, long count) {
    static rd_kafka_message_t *messages[CONSUME_BATCH];
    set(conf, "group.id", "rk");
    set(conf, "enable.auto.commit", "false");
    rd_kafka_t *client = open_client(RD_KAFKA_CONSUMER, conf);
    rd_kafka_poll_set_consumer(client);
    rd_kafka_topic_partition_list_t *partitions = rd_kafka_topic_partition_list_new(1);
    rd_kafka_topic_partition_list_add(partitions, topic, 0)->offset = 0;
    rd_kafka_assign(client, partitions);
    rd_kafka_queue_t *queue = rd_kafka_queue_get_consumer(client);
    double own = client_cpu(), server = server_cpu(), begun = now(), first = 0;
    long records = 0, bytes = 0;
    while (records < count) {
        if (now() - begun > CONSUME_SECONDS_MAX) fail(topic, "its records did not arrive in time: produce them first");
        ssize_t read = rd_kafka_consume_batch_queue(queue, 100, messages, CONSUME_BATCH);
        for (ssize_t i = 0; i < read; i++) {
            if (!messages[i]->err) {
                if (!records++) first = now();
                bytes += messages[i]->len;
            }
            rd_kafka_message_destroy(messages[i]);
        }
    }
    printf("records=%ld mb_s_excl=%.2f broker_cpu_s=%.2f client_cpu_s=%.2f\n", records, bytes / 1e6 / (now() - first),
           server_cpu() - server, client_cpu() - own);
}

int main(int argc, char **argv) {
    if (argc < 8) fail("usage", "rk MODE BROKERS TOPIC RECORDS SIZE WARMUP-RECORDS SERVER-PID[,PID...] [SETTING=VALUE...]");
    const char *mode = argv[1];
    long count = atol(argv[4]), warmup = atol(argv[6]);
    size = atoi(argv[5]);
    server_pids = argv[7];
    if (count < 1 || size < 1) fail("RECORDS and SIZE", "must be at least 1");
    pool = malloc(POOL + size);
    for (int i = 0; i < POOL + size; i++) pool[i] = random();
    rd_kafka_conf_t *conf = rd_kafka_conf_new();
    set(conf, "bootstrap.servers", argv[2]);
    for (int i = 8; i < argc; i++) {
        char *value = strchr(argv[i], '=');
        if (!value) fail(argv[i], "write SETTING=VALUE");
        *value = 0;
        set(conf, argv[i], value + 1);
    }
    printf("result client=librdkafka-%s op=%s ", rd_kafka_version_str(), mode);
    if (!strcmp(mode, "consume")) {
        consume(conf, argv[3], count);
    } else {
        rd_kafka_conf_set_dr_msg_cb(conf, delivered);
        rd_kafka_t *client = open_client(RD_KAFKA_PRODUCER, conf);
        rd_kafka_topic_t *topic = rd_kafka_topic_new(client, argv[3], NULL);
        send_records(client, topic, warmup);
        if (!strcmp(mode, "produce")) {
            produce(client, topic, count);
        } else if (!strcmp(mode, "ping")) {
            ping(client, topic, count);
        } else if (!strcmp(mode, "firstack")) {
            send_records(client, topic, 1);
            printf("epoch_ms=%.0f failed=%ld\n", seconds(CLOCK_REALTIME) * 1e3, failed);
        } else {
            fail(mode, "the modes are produce, consume, ping and firstack");
        }
    }
    /* An orderly end of the client would only take time. */
    fflush(stdout);
    _exit(0);
}
