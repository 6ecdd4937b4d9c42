/* Sources that send a list of commands, either together or in turn. All clients share the position in the list. */
#include "base/alloc.h"
#include "bench/load/sources.h"

struct commands {
    struct load_source source;
    struct load_frame *frames; /* owned */
    size_t count, next;
};

static void request(struct load_source *source, struct load_run *run, struct load_client *client, uint32_t index) {
    struct commands *commands = KW_CONTAINER_OF(source, struct commands, source);
    struct load_frame *frame = &commands->frames[commands->next];
    if (++commands->next == commands->count) commands->next = 0;
    load_frame_fill(frame, run->generator);
    load_client_send(run, client, frame, index);
}

static void request_together(struct load_source *source, struct load_run *run, struct load_client *client,
                             uint32_t index) {
    struct commands *commands = KW_CONTAINER_OF(source, struct commands, source);
    load_frame_fill_all(commands->frames, commands->count, run->generator);
    for (size_t i = 0; i < commands->count; i++) load_client_send(run, client, &commands->frames[i], index);
}

/* A closed loop queues a client's whole pipeline before it turns to another client. */
static void request_uniform(struct load_source *source, struct load_run *run, struct load_client *client,
                            uint32_t index) {
    struct commands *commands = KW_CONTAINER_OF(source, struct commands, source);
    if (client->in_flight == 1) commands->next = (commands->next + 1) % commands->count;
    load_frame_fill(&commands->frames[commands->next], run->generator);
    load_client_send(run, client, &commands->frames[commands->next], index);
}

static void commands_free(struct load_source *source) {
    struct commands *commands = KW_CONTAINER_OF(source, struct commands, source);
    for (size_t i = 0; i < commands->count; i++) load_frame_deinit(&commands->frames[i]);
    kw_free(commands->frames);
    kw_free(commands);
}

struct load_source *load_source_commands(const char *const *texts, size_t count, const char *repeat, unsigned times,
                                         const struct load_value *value, const struct load_generator *generator) {
    struct commands *commands = kw_calloc(1, sizeof(*commands));
    commands->source = (struct load_source){.request = request, .free = commands_free};
    commands->frames = kw_calloc(count, sizeof(*commands->frames));
    commands->count = count;
    for (size_t i = 0; i < count; i++) {
        load_frame_command(&commands->frames[i], value, generator, texts[i], i == 0 ? repeat : NULL,
                           i == 0 ? times : 0);
        size_t bytes = load_frame_bytes(&commands->frames[i]);
        if (bytes > commands->source.bytes) commands->source.bytes = bytes;
    }
    return &commands->source;
}

struct load_source *load_source_commands_together(const char *const *texts, size_t count,
                                                  const struct load_value *value,
                                                  const struct load_generator *generator) {
    struct load_source *source = load_source_commands(texts, count, NULL, 0, value, generator);
    source->request = request_together;
    source->bytes *= count;
    return source;
}

struct load_source *load_source_commands_uniform(const char *const *texts, size_t count, const struct load_value *value,
                                                 const struct load_generator *generator) {
    struct load_source *source = load_source_commands(texts, count, NULL, 0, value, generator);
    source->request = request_uniform;
    return source;
}

void load_source_free(struct load_source *source) {
    source->free(source);
}
