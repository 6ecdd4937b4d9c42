-- On the source: sends one batch of keys to the target, and replaces the backup of the previous batch with this one.
--
-- ARGV: deadline, the backup's name, the target's run ID, host and port, the timeout in milliseconds, the maximum keys and
-- bytes, the AUTH arguments of MIGRATE (each after a newline), then the slots.
-- Returns the keys and the bytes sent, a list of keys and their expiry times, the slot to continue with, and the sent keys
-- as "LENGTH:NAME" entries.
--#include ../events

return with_marker('mute', function(is_muted)
  --#include prologue

  local backup, run_id, max_keys, max_bytes = ARGV[2], ARGV[3], tonumber(ARGV[7]), tonumber(ARGV[8])
  local key_count, bytes, expiries, sent = 0, 0, {}, {}

  local migrate_prefix = { 'MIGRATE', ARGV[4], ARGV[5], '', 0, ARGV[6], 'COPY', 'REPLACE' }
  for arg in string.gmatch(ARGV[9], '\n([^\n]+)') do
    migrate_prefix[#migrate_prefix + 1] = arg
  end
  migrate_prefix[#migrate_prefix + 1] = 'KEYS'

  -- Removes all fields but the state. Returns false if there is no backup.
  local function clear_backup()
    local fields = redis.pcall('HKEYS', backup)
    if fields.err or #fields == 0 then
      return false
    end
    for i = #fields, 1, -1 do
      if fields[i] == '' then
        table.remove(fields, i)
      end
    end
    redis.call('HDEL', backup, backup, unpack(fields))
    return true
  end
  local has_backup = clear_backup()

  local function is_full()
    return key_count >= max_keys or bytes >= max_bytes
  end

  -- Redis 7.0 skips a key that expires during MIGRATE, and UNLINK would then delete it without an "expired" event.
  local function expires_soon(key)
    local ttl = tonumber(redis.pcall('PTTL', key)) or -1
    return ttl >= 0 and ttl < 20
  end

  -- Adds a key to the reply, and returns its value for the backup.
  local function record_key(key, dump)
    local expires_at = redis.call('PEXPIRETIME', key)
    expires_at = expires_at < 0 and '-1' or string.format('%.0f', expires_at)
    if expires_at ~= '-1' then
      expiries[#expiries + 1] = key
      expiries[#expiries + 1] = expires_at
    end
    sent[#sent + 1] = #key .. ':' .. key
    bytes = bytes + (#dump > 256 and redis.call('MEMORY', 'USAGE', key) or #dump) -- a dump is compressed
    return expires_at .. ' ' .. dump
  end

  local function send_keys(slot, keys)
    local migrate, backup_fields, live_keys = { unpack(migrate_prefix) }, { '', run_id .. ' ' .. slot }, {}
    for _, key in ipairs(keys) do
      if is_full() then
        break
      end
      if key ~= backup and not (is_muted and expires_soon(key)) then
        local dump = redis.pcall('DUMP', key)
        -- A key without a dump has expired, and only MIGRATE can remove it.
        if type(dump) == 'string' then
          backup_fields[#backup_fields + 1] = key
          backup_fields[#backup_fields + 1] = record_key(key, dump)
          live_keys[#live_keys + 1] = key
        end
        migrate[#migrate + 1] = key
        key_count = key_count + 1
      end
    end
    if #migrate == #migrate_prefix then
      return
    end
    if has_backup then
      redis.call('HSET', backup, unpack(backup_fields))
    end
    redis.call(unpack(migrate))
    if #live_keys > 0 then
      redis.call('UNLINK', unpack(live_keys))
    end
  end

  local index = 10
  while ARGV[index] do
    local slot = ARGV[index]
    if key_count > 0 and key_count + redis.call('CLUSTER', 'COUNTKEYSINSLOT', slot) > max_keys then
      break
    end
    send_keys(slot, redis.call('CLUSTER', 'GETKEYSINSLOT', slot, max_keys + 1))
    if is_full() then
      break
    end
    index = index + 1
  end
  if has_backup then
    redis.call('HSET', backup, '', run_id .. ' -1')
  end
  return { key_count, bytes, expiries, tonumber(ARGV[index] or ARGV[index - 1] + 1), table.concat(sent) }
end)
