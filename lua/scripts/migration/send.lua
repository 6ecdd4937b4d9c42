-- On the source: sends one batch of keys to the target, and replaces the backup of the previous batch with this one.
--
-- Returns the keys and the bytes sent, a list of keys and their expiry times, the slot to continue with, the keys as
-- "LENGTH:NAME" entries, the size of a key that exceeds `allowed_bytes` or 0, and the error of MIGRATE or 0.
--#include ../events

return with_marker('mute', function(is_muted)
  --#include prologue

  local backup, run_id, host, port = ARGV[2], ARGV[3], ARGV[4], ARGV[5]
  local login = ARGV[6] -- the AUTH arguments of MIGRATE, each after a newline
  local max_keys, max_bytes, timeout_ms = tonumber(ARGV[7]), tonumber(ARGV[8]), ARGV[9]
  -- A key above `large_bytes` is sent only up to `allowed_bytes`, and with its own timeout.
  local large_bytes, allowed_bytes, large_timeout_ms = tonumber(ARGV[10]), tonumber(ARGV[11]), ARGV[12]
  local size_samples, keeps_values, lists_names = ARGV[13], ARGV[14] == '1', ARGV[15] == '1'
  local bystander = ARGV[16] -- a node ID, "fenced" if the slots already are, or empty if there is none
  local FIRST_SLOT = 17 -- each slot is followed by 1 if all of its keys are known to be small

  local pcall_redis = redis.pcall
  local key_count, bytes, expiries, names, too_large = 0, 0, {}, {}, 0
  local auth = {}
  for arg in string.gmatch(login, '\n([^\n]+)') do
    auth[#auth + 1] = arg
  end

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
    redis.call('HSET', backup, '', run_id .. ' -1')
    return true
  end
  local has_backup = clear_backup()

  -- Redis 7.0 skips a key that expires during MIGRATE, and UNLINK would then delete it without an "expired" event.
  local min_expiry = is_muted and now[1] * 1000 + now[2] / 1000 + 20 or 0

  -- If no key on this node has an expiry time, that saves a command per key.
  local has_expiries = not redis.call('INFO', 'keyspace'):find('db0:keys=%d+,expires=0,')

  local function contains_backup(keys)
    for i = 1, #keys do
      if keys[i] == backup then
        return true
      end
    end
    return false
  end

  -- Returns the keys for MIGRATE, those of them that have not expired, their expiry times if any, and whether one is large.
  local function select_keys(candidates, are_small, limit)
    if are_small and not has_expiries and #candidates <= limit and not contains_backup(candidates) then
      return candidates, candidates, {}, false
    end
    local keys, live_keys, live_expiries, count, live_count, has_large = {}, {}, {}, 0, 0, false
    for i = 1, #candidates do
      if count >= limit or bytes >= max_bytes then
        break
      end
      local key = candidates[i]
      -- A key that has expired may count as missing, and then only MIGRATE can remove it.
      local expires_at = not has_expiries and -1 or tonumber(pcall_redis('PEXPIRETIME', key)) or -2
      if key ~= backup and (expires_at < 0 or expires_at >= min_expiry) then
        if expires_at ~= -2 then
          if not are_small then
            local size = tonumber(pcall_redis('MEMORY', 'USAGE', key, 'SAMPLES', size_samples)) or 0
            if size > large_bytes and size > allowed_bytes then
              too_large = size
              break
            end
            bytes, has_large = bytes + size, has_large or size > large_bytes
          end
          live_count = live_count + 1
          live_keys[live_count] = key
          live_expiries[live_count] = expires_at >= 0 and string.format('%.0f', expires_at)
        end
        count = count + 1
        keys[count] = key
      end
    end
    return keys, live_keys, live_expiries, has_large
  end

  local function back_up(keys, key_expiries)
    local fields = {}
    for i = 1, #keys do
      fields[2 * i - 1] = keys[i]
      fields[2 * i] = (key_expiries[i] or '-1') .. ' ' .. redis.call('DUMP', keys[i])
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

  local function migrate(keys, timeout)
    if #auth == 0 then
      return pcall_redis('MIGRATE', host, port, '', 0, timeout, 'COPY', 'REPLACE', 'KEYS', unpack(keys))
    end
    local command = { 'MIGRATE', host, port, '', 0, timeout, 'COPY', 'REPLACE', unpack(auth) }
    command[#command + 1] = 'KEYS'
    for i = 1, #keys do
      command[#command + 1] = keys[i]
    end
    return pcall_redis(unpack(command))
  end

  -- The target may have these keys now or later, so clients must not be redirected there until they are deleted.
  local function record_failure(slot, keys)
    local is_fenced = bystander == 'fenced'
      or bystander ~= '' and not redis.pcall('CLUSTER', 'SETSLOT', slot, 'MIGRATING', bystander).err
    if not has_backup then
      return
    end
    local fields = { '', run_id .. ' ' .. slot }
    for i = 1, #keys do
      fields[2 * i + 1] = keys[i]
      fields[2 * i + 2] = '?' .. (is_fenced and '' or redis.call('DUMP', keys[i]))
    end
    redis.call('HSET', backup, unpack(fields))
  end

  -- Returns the error if MIGRATE has failed.
  local function send_keys(slot, are_small, limit)
    local candidates = redis.call('CLUSTER', 'GETKEYSINSLOT', slot, limit + 1)
    local keys, live_keys, live_expiries, has_large = select_keys(candidates, are_small, limit)
    if #keys == 0 then
      return nil
    end
    if keeps_values and has_backup and #live_keys > 0 then
      back_up(live_keys, live_expiries)
    end
    if has_expiries or lists_names then
      add_to_reply(live_keys, live_expiries)
    end
    local reply = migrate(keys, has_large and large_timeout_ms or timeout_ms)
    if reply.err then
      record_failure(slot, live_keys)
      return reply
    end
    if #live_keys > 0 then
      redis.call('UNLINK', unpack(live_keys))
    end
    key_count = key_count + #keys
    return nil
  end

  local index, failure = FIRST_SLOT, nil
  while ARGV[index] do
    local slot, are_small = ARGV[index], ARGV[index + 1] == '1'
    local count = redis.call('CLUSTER', 'COUNTKEYSINSLOT', slot)
    -- Splitting a slot costs another batch, so small keys may exceed the limit to avoid that.
    local fits = key_count + count <= (are_small and 2 * max_keys or max_keys)
    if key_count > 0 and not fits then
      break
    end
    failure = count > 0 and send_keys(slot, are_small, fits and count or max_keys)
    if failure or too_large > 0 or bytes >= max_bytes or not fits then
      break
    end
    index = index + 2
    if key_count >= max_keys then
      break
    end
  end
  local next_slot = tonumber(ARGV[index] or ARGV[index - 2] + 1)
  return { key_count, bytes, expiries, next_slot, table.concat(names), too_large, failure or 0 }
end)
