/*
 * The hash tags of the numbered databases, which the module needs too. They must never change, or existing keys would
 * become unreachable. They are unlikely to collide with an application's tags. Each tag's last letter was chosen for
 * its slot: for every k, databases 1 to k are spread evenly over 3 to 12 equal shards, and none is near a shard
 * boundary.
 */
#pragma once

/* Columns: database, tag, slot of the tag. */
#define KW_DATABASE_TAGS(X)                                                                                            \
    X(1, "db1h", 15650)                                                                                                \
    X(2, "db2s", 2859)                                                                                                 \
    X(3, "db3q", 6232)                                                                                                 \
    X(4, "db4s", 8589)                                                                                                 \
    X(5, "db5u", 12922)                                                                                                \
    X(6, "db6n", 1139)                                                                                                 \
    X(7, "db7o", 10083)                                                                                                \
    X(8, "db8t", 5127)                                                                                                 \
    X(9, "db9y", 13979)                                                                                                \
    X(10, "db10s", 7572)                                                                                               \
    X(11, "db11n", 11577)                                                                                              \
    X(12, "db12i", 2189)                                                                                               \
    X(13, "db13a", 15028)                                                                                              \
    X(14, "db14e", 9127)                                                                                               \
    X(15, "db15e", 4246)

enum { KW_LAST_DATABASE = 15 };

/* How a database's stored names begin if it is kept in one slot, which slot that is, and how they begin otherwise. */
struct kw_database_tags {
    const char *prefix;
    int slot;
    const char *spread_prefix;
};

/* `database` must be between 1 and KW_LAST_DATABASE. The result is static. */
static inline const struct kw_database_tags *kw_database_tags_of(unsigned database) {
    static const struct kw_database_tags all[KW_LAST_DATABASE] = {
#define X(number, tag, slot) {"{" tag "}", slot, "<" tag ">"},
        KW_DATABASE_TAGS(X)
#undef X
    };
    return &all[database - 1];
}
