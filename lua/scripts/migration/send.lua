-- On the source: moves the keys of a locked batch to the target, and keeps their values in the backup key.
--
-- By itself, MIGRATE deletes a key once the target has it. The key would be lost if the target died before replicating it.
-- A restore point that falls inside MIGRATE would lack it too.
-- This script therefore uses MIGRATE COPY, and then stores the value and deletes the key.
--
-- Returns the number of keys sent, a list of keys and their expiry times, the keys as "LENGTH:NAME" entries, and the
-- error of MIGRATE or 0.
--#include ../events

-- Copies keys to the target, and returns the reply or the error. `ticket` is described in module/migration/migrate_ticket.c.
-- ARGV[3] to ARGV[6] are the host, the port, the AUTH arguments with a newline before each, and the timeout.
local function migrate(keys, ticket)
  local command = { 'MIGRATE', ARGV[3], ARGV[4], '', ticket, ARGV[6], 'COPY', 'REPLACE' }
  for arg in string.gmatch(ARGV[5], '\n([^\n]+)') do
    command[#command + 1] = arg
  end
  command[#command + 1] = 'KEYS'
  for i = 1, #keys do
    command[#command + 1] = keys[i]
  end
  return redis.pcall(unpack(command))
end

return with_marker('mute', function(is_muted)
  --#include prologue

  local backup, lists_names, ticket = ARGV[2], ARGV[7] == '1', ARGV[8]
  local FIRST_COUNT = 9 -- for each slot, the number of its keys and then their names

  local key_count, expiries, names = 0, {}, {}
  local has_backup = redis.pcall('EXISTS', backup) == 1

  -- Redis 7.0 skips a key that expires during MIGRATE, and UNLINK would then delete it without an "expired" event.
  local min_expiry = is_muted and now[1] * 1000 + now[2] / 1000 + 20 or 0

  -- If no key on this node has an expiry time, that saves a command per key.
  local has_expiries = not redis.call('INFO', 'keyspace'):find('db0:keys=%d+,expires=0,')

  -- Returns the keys for MIGRATE, those of them that have not expired, and their expiry times if any.
  local function select_keys(candidates)
    if #candidates == 0 or not has_expiries and redis.pcall('EXISTS', unpack(candidates)) == #candidates then
      return candidates, candidates, {}
    end
    local keys, live_keys, live_expiries = {}, {}, {}
    for _, key in ipairs(candidates) do
      -- A key that has expired may count as missing, and then only MIGRATE can remove it.
      local expires_at = tonumber(redis.pcall('PEXPIRETIME', key)) or -2
      if expires_at < 0 or expires_at >= min_expiry then
        if expires_at ~= -2 then
          live_keys[#live_keys + 1] = key
          live_expiries[#live_keys] = expires_at >= 0 and string.format('%.0f', expires_at)
        end
        keys[#keys + 1] = key
      end
    end
    return keys, live_keys, live_expiries
  end

  local function back_up(keys, key_expiries)
    redis.call('HDEL', backup, unpack(keys))
    local fields = {}
    for i = 1, #keys do
      fields[#fields + 1] = keys[i]
      fields[#fields + 1] = (key_expiries[i] or '-1') .. ' ' .. redis.call('DUMP', keys[i])
    end
    redis.call('HSET', backup, unpack(fields))
  end

  local function add_to_reply(keys, key_expiries)
    for i = 1, #keys do
      if key_expiries[i] then
        expiries[#expiries + 1] = keys[i]
        expiries[#expiries + 1] = key_expiries[i]
      end
      if lists_names then
        names[#names + 1] = #keys[i] .. ':' .. keys[i]
      end
    end
  end

  -- Returns the error if MIGRATE has failed.
  local function send_keys(candidates)
    local keys, live_keys, live_expiries = select_keys(candidates)
    if #keys == 0 then
      return nil
    end
    if has_expiries or lists_names then
      add_to_reply(live_keys, live_expiries)
    end
    local reply = migrate(keys, ticket)
    if reply.err then
      return reply
    end
    if #live_keys > 0 then
      if has_backup then
        back_up(live_keys, live_expiries)
      end
      redis.call('UNLINK', unpack(live_keys))
    end
    key_count = key_count + #keys
    return nil
  end

  local index, failure = FIRST_COUNT, nil
  while ARGV[index] and not failure do
    local last = index + ARGV[index]
    failure = send_keys({ unpack(ARGV, index + 1, last) })
    index = last + 1
  end
  return { key_count, expiries, table.concat(names), failure or 0 }
end)
