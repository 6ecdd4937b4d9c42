/* The script that seeds a node's math.random with ARGV[1]. It also runs on replicas and while writes are paused. */
#ifndef KW_LUA_REWRITE_SEED_H
#define KW_LUA_REWRITE_SEED_H

extern const char kw_seed_text[]; /* seed.lua */

#endif
