# Every script that Keyway embeds: its format and its path without ".lua". The row for a/b.lua defines the constant
# kw_lua_a_b, which embedded.h declares. Files that are only included have no row. See lua/README.md.

lua_script(VERBATIM ../library/library)

lua_script(LINE acl_preamble)
lua_script(LINE acl_shadows)
lua_script(LINE node_guard)
lua_script(LINE seed)
lua_script(COMPACT state_library)
lua_script(SECTIONS keyspace/preamble)
lua_script(LINE keyspace/sort_command)

lua_script(LINE checks/denied_commands)
lua_script(LINE checks/probe)
lua_script(LINE checks/slot_costs)

lua_script(LINE database/copy)
lua_script(LINE database/copy_read)
lua_script(LINE database/copy_step)
lua_script(LINE database/dbsize)
lua_script(LINE database/flushdb)
lua_script(LINE database/keys)
lua_script(LINE database/randomkey)
lua_script(LINE database/scan)

lua_script(LINE shard/dbsize)
lua_script(LINE shard/flushdb)
lua_script(LINE shard/info)
lua_script(LINE shard/randomkey)
lua_script(LINE shard/randomkey_single)
lua_script(LINE shard/sizes)

lua_script(LINE failover/bump_epoch)
lua_script(LINE failover/reconnect)
lua_script(LINE failover/rejoin)
lua_script(LINE failover/replicate)
lua_script(LINE failover/takeover)

lua_script(LINE fence/check)
lua_script(LINE fence/command_resp2)
lua_script(LINE fence/command_resp3)
lua_script(LINE fence/gate)

lua_script(LINE migration/begin)
lua_script(LINE migration/clear)
lua_script(LINE migration/empty)
lua_script(LINE migration/enter)
lua_script(LINE migration/fix_expiry)
lua_script(LINE migration/mark)
lua_script(LINE migration/marker)
lua_script(LINE migration/measure)
lua_script(LINE migration/repair)
lua_script(LINE migration/send)
lua_script(LINE migration/take)
lua_script(LINE migration/touch)

# The mutations in tests/unit/cluster/test_txn_sim.c match the compacted text of these three.
lua_script(COMPACT txn/batch)
lua_script(COMPACT txn/control)
lua_script(COMPACT txn/hops)
lua_script(LINE txn/embedded)

lua_script(LINE wrappers/command)
lua_script(LINE wrappers/error)
lua_script(LINE wrappers/function)
lua_script(LINE wrappers/no_function)
lua_script(LINE wrappers/no_script)
