/*
 * The request sources: a command list, a multi-key command split by slot, and stream consumers. Each source serves one
 * run. Free it with load_source_free().
 */
#pragma once

#include "bench/load/run.h"

/* Creates a source that cycles through `commands`. `repeat` and `times` apply to the first command. */
struct load_source *load_source_commands(const char *const *commands, size_t count, const char *repeat, unsigned times,
                                         const struct load_value *value, const struct load_generator *generator);

/* Creates a source whose every request consists of all `commands`, such as a transaction. */
struct load_source *load_source_commands_together(const char *const *commands, size_t count,
                                                  const struct load_value *value,
                                                  const struct load_generator *generator);

/* Creates a source that fills each pipeline with one of `commands`, and takes the next one for the next pipeline. */
struct load_source *load_source_commands_uniform(const char *const *commands, size_t count,
                                                 const struct load_value *value,
                                                 const struct load_generator *generator);

/* Creates a source that splits a command of `times` elements by slot. Each element starts with a key. */
struct load_source *load_source_split(const char *command, const char *repeat, unsigned times,
                                      const struct load_value *value, const struct load_generator *generator);

/* Creates a source in which client i runs XADD, XREADGROUP and XACK on stream i modulo --keys. */
struct load_source *load_source_stream(uint32_t clients, const struct load_value *value,
                                       const struct load_generator *generator);

/* Formats a stream's name: 19 characters and a NUL. */
void load_stream_name(char name[32], uint64_t number);
extern const char load_stream_group[];

void load_source_free(struct load_source *source);
