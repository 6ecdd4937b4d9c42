-- The keys of a database that is stored in one slot, which database 0 also uses. See selected.lua for the interface.

local ALL = 2147483647 -- a limit that includes every key
local MAX_LISTED = 10000 -- more keys than this are not listed at once, or counted one by one

-- `slot` and `slot_size` are optional.
local function slot_keys(prefix, slot, slot_size)
  slot = slot or tonumber(redis.pcall('CLUSTER', 'KEYSLOT', prefix)) -- a server without cluster mode has no slots
  slot_size = slot_size or slot and redis.call('CLUSTER', 'COUNTKEYSINSLOT', slot) or redis.call('DBSIZE')
  local keys = { slot = slot, slot_size = slot_size }

  -- Returns the database's stored names among the first `limit` keys of the slot.
  function keys.list(limit)
    if not slot then
      return redis.call('KEYS', prefix .. '*')
    end
    local names, length = {}, #prefix
    for _, name in ipairs(slot_size > 0 and redis.call('CLUSTER', 'GETKEYSINSLOT', slot, limit) or {}) do
      if string.sub(name, 1, length) == prefix then
        names[#names + 1] = name
      end
    end
    return names
  end

  -- The count for a large database is that of its slot, so that it takes constant time.
  function keys.count()
    if slot and slot_size > MAX_LISTED then
      return slot_size
    end
    return #keys.list(ALL)
  end

  -- A slot has no cursor. Every page starts at its first key, so the caller must delete a page to get the next one.
  function keys.page()
    local names = keys.list(MAX_LISTED)
    if #names == 0 and slot_size > MAX_LISTED then
      names = keys.list(ALL)
    end
    for i = #names, MAX_LISTED + 1, -1 do
      names[i] = nil
    end
    return names, #names > 0 and slot_size > MAX_LISTED and '1' or '0'
  end

  -- EXISTS skips the keys that have expired.
  function keys.random()
    for _, limit in ipairs({ MAX_LISTED, slot_size > MAX_LISTED and ALL or nil }) do
      local names = keys.list(limit)
      while #names > 0 do
        local name = table.remove(names, math.random(#names))
        if redis.call('EXISTS', name) == 1 then
          return name
        end
      end
    end
    return false
  end

  return keys
end
