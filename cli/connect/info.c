/* Parses the sections of INFO that list shards and databases. */
#include "cli/connect/info.h"

#include <stdio.h>
#include <string.h>

#include "cluster/keyspace/namespace.h"

bool kw_cli_info_next_shard(const char **info, struct kw_cli_info_shard *shard) {
    for (const char *line; (line = strstr(*info, "\nshard")) != NULL;) {
        *info = line + 1;
        if (sscanf(*info, "shard%u:primary=%287[^,],slots=%u,replicas=%u,state=%15[a-z]", &shard->id, shard->primary,
                   &shard->slots, &shard->replicas, shard->state) == 5)
            return true;
    }
    return false;
}

unsigned kw_cli_info_databases(const char *info) {
    unsigned databases = 0;
    for (unsigned database = 0; database < KW_DATABASES_MAX; database++) {
        char line[24];
        (void)snprintf(line, sizeof(line), "\ndb%u:keys=", database);
        if (strstr(info, line) != NULL) databases |= 1U << database;
    }
    return databases;
}
