/* Loads a topic through librdkafka, and prints one line of JSON.
 *
 * usage: rk version
 *        rk produce SERVERS TOPIC RECORDS SERVER-PID     sends records to partition 0, after a tenth as many as a warm-up
 *        rk consume SERVERS TOPIC RECORDS SERVER-PID     reads records of partition 0 from offset 0
 *        rk commit SERVERS TOPIC CLIENTS SECONDS         runs transactions with a record for partitions 0 and 1
 */
#define _GNU_SOURCE
#include <librdkafka/rdkafka.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

/* Values are slices of this many random bytes. */
#define POOL 4096
#define VALUE_BYTES 100
#define PATIENCE_MS 60000
#define COMMITS_MAX 1000000
#define CONSUME_BATCH 10000
#define CONSUME_SECONDS_MAX 120

static long acknowledged, failed;
static const char *servers, *topic_name;
static pid_t server_pid;
static char pool[POOL + VALUE_BYTES];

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
    clockid_t clock;
    if (clock_getcpuclockid(server_pid, &clock)) fail("SERVER-PID", "no such process");
    return seconds(clock);
}

static void set(rd_kafka_conf_t *conf, const char *name, const char *value) {
    char error[512];
    if (rd_kafka_conf_set(conf, name, value, error, sizeof error)) fail(name, error);
}

static rd_kafka_t *open_client(rd_kafka_type_t type, rd_kafka_conf_t *conf) {
    char error[512];
    set(conf, "bootstrap.servers", servers);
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
        while (rd_kafka_produce(topic, 0, RD_KAFKA_MSG_F_COPY, pool + i * 7 % POOL, VALUE_BYTES, NULL, 0, NULL) == -1) {
            rd_kafka_resp_err_t error = rd_kafka_last_error();
            if (error != RD_KAFKA_RESP_ERR__QUEUE_FULL) fail("produce", rd_kafka_err2str(error));
            rd_kafka_poll(client, 1);
        }
        if (i % 1024 == 1023) rd_kafka_poll(client, 0);
    }
    while (acknowledged + failed < goal) rd_kafka_poll(client, 1);
}

/* Prints the rate and the processor time since the given readings. */
static void report(const char *prefix, long records, double begun, double server, double own) {
    double gigabytes = records * (VALUE_BYTES / 1e9);
    printf("{\"%smb_s\": %f, \"%scpu_s_gb\": %f, \"%sclient_cpu_s_gb\": %f}\n", prefix, gigabytes * 1e3 / (now() - begun), prefix,
           (server_cpu() - server) / gigabytes, prefix, (client_cpu() - own) / gigabytes);
}

static void produce(long count) {
    rd_kafka_conf_t *conf = rd_kafka_conf_new();
    set(conf, "enable.idempotence", "true");
    set(conf, "linger.ms", "5");
    rd_kafka_conf_set_dr_msg_cb(conf, delivered);
    rd_kafka_t *client = open_client(RD_KAFKA_PRODUCER, conf);
    rd_kafka_topic_t *topic = rd_kafka_topic_new(client, topic_name, NULL);
    send_records(client, topic, count / 10);
    double own = client_cpu(), server = server_cpu(), begun = now();
    send_records(client, topic, count);
    if (failed) fail(topic_name, "records were not acknowledged");
    report("", count, begun, server, own);
}

/* The rate leaves out the time until the first record arrives. */
static void consume(long count) {
    static rd_kafka_message_t *messages[CONSUME_BATCH];
    rd_kafka_conf_t *conf = rd_kafka_conf_new();
    set(conf, "fetch.queue.backoff.ms", "1");
    set(conf, "group.id", "rk");
    set(conf, "enable.auto.commit", "false");
    rd_kafka_t *client = open_client(RD_KAFKA_CONSUMER, conf);
    rd_kafka_poll_set_consumer(client);
    rd_kafka_topic_partition_list_t *partitions = rd_kafka_topic_partition_list_new(1);
    rd_kafka_topic_partition_list_add(partitions, topic_name, 0)->offset = 0;
    rd_kafka_assign(client, partitions);
    rd_kafka_queue_t *queue = rd_kafka_queue_get_consumer(client);
    double own = client_cpu(), server = server_cpu(), begun = now(), first = 0;
    long records = 0;
    while (records < count) {
        if (now() - begun > CONSUME_SECONDS_MAX) fail(topic_name, "its records did not arrive in time: produce them first");
        ssize_t read = rd_kafka_consume_batch_queue(queue, 100, messages, CONSUME_BATCH);
        for (ssize_t i = 0; i < read; i++) {
            if (!messages[i]->err && !records++) first = now();
            rd_kafka_message_destroy(messages[i]);
        }
    }
    report("read_", records, first, server, own);
}

static double duration, commit_times[COMMITS_MAX];
static _Atomic long commits;
static pthread_barrier_t all_ready;

static void check(const char *what, rd_kafka_error_t *error) {
    if (error) fail(what, rd_kafka_error_string(error));
}

/* Returns the seconds of the commit. It sends the records first, so it contains all waiting. */
static double transaction(rd_kafka_t *client, rd_kafka_topic_t *topic) {
    check("begin", rd_kafka_begin_transaction(client));
    for (int partition = 0; partition < 2; partition++) {
        if (rd_kafka_produce(topic, partition, 0, pool, VALUE_BYTES, NULL, 0, NULL) == -1)
            fail("produce", rd_kafka_err2str(rd_kafka_last_error()));
    }
    double begun = now();
    check("commit", rd_kafka_commit_transaction(client, PATIENCE_MS));
    return now() - begun;
}

/* One producer with a transactional id of its own. Its first transaction finds the leaders, and is not counted. */
static void *transact(void *number) {
    char id[300];
    snprintf(id, sizeof id, "%s-%ld", topic_name, (long)number);
    rd_kafka_conf_t *conf = rd_kafka_conf_new();
    set(conf, "transactional.id", id);
    set(conf, "linger.ms", "0");
    set(conf, "retry.backoff.ms", "1");
    rd_kafka_t *client = open_client(RD_KAFKA_PRODUCER, conf);
    rd_kafka_topic_t *topic = rd_kafka_topic_new(client, topic_name, NULL);
    check("initialise transactions", rd_kafka_init_transactions(client, PATIENCE_MS));
    const struct rd_kafka_metadata *metadata;
    rd_kafka_resp_err_t error = rd_kafka_metadata(client, 0, topic, &metadata, PATIENCE_MS);
    if (error) fail(topic_name, rd_kafka_err2str(error));
    transaction(client, topic);
    pthread_barrier_wait(&all_ready);
    for (double end = now() + duration; now() < end;) {
        double took = transaction(client, topic);
        long index = commits++;
        if (index >= COMMITS_MAX) fail("commit", "too many transactions: give fewer SECONDS");
        commit_times[index] = took;
    }
    return NULL;
}

static int ascending(const void *one, const void *other) {
    double a = *(const double *)one, b = *(const double *)other;
    return (a > b) - (a < b);
}

static void commit(long clients) {
    pthread_t *threads = calloc(clients, sizeof *threads);
    pthread_barrier_init(&all_ready, NULL, clients + 1);
    for (long i = 0; i < clients; i++) {
        if (pthread_create(&threads[i], NULL, transact, (void *)i)) fail("CLIENTS", "cannot start so many threads");
    }
    pthread_barrier_wait(&all_ready);
    double begun = now();
    for (long i = 0; i < clients; i++) pthread_join(threads[i], NULL);
    double took = now() - begun;
    qsort(commit_times, commits, sizeof *commit_times, ascending);
    printf("{\"rate\": %f, \"p50_ms\": %f}\n", commits / took, commit_times[commits / 2] * 1e3);
}

int main(int argc, char **argv) {
    if (argc == 2 && !strcmp(argv[1], "version")) return puts(rd_kafka_version_str()) < 0;
    if (argc != 6 || atol(argv[4]) < 1) fail("usage", "rk produce|consume|commit SERVERS TOPIC COUNT SERVER-PID|SECONDS");
    const char *mode = argv[1];
    long count = atol(argv[4]);
    servers = argv[2], topic_name = argv[3];
    for (size_t i = 0; i < sizeof pool; i++) pool[i] = random();
    if (!strcmp(mode, "commit")) {
        duration = atof(argv[5]);
        commit(count);
    } else {
        server_pid = atoi(argv[5]);
        if (!strcmp(mode, "produce")) produce(count);
        else if (!strcmp(mode, "consume")) consume(count);
        else fail(mode, "the modes are produce, consume and commit");
    }
    /* An orderly end of the client would only take time. */
    fflush(stdout);
    _exit(0);
}
