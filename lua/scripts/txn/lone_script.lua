-- Tries the fast path for a program that consists of the embedded script. Sets `replies` unless the full runtime is needed.

local keys, args, read_only = split_script_call(parse_frame(program.frames[1]), 1)
for i = 1, #keys do
  declared[keys[i]] = true
  if request.step == 'begin' and not slot_by_tag[keys[i]] then
    availability[keys[i]] = false -- the request has all of this shard's declared keys
  end
end

local past = segments and segments[1] and cmsgpack.unpack(segments[1]) or {}
for i = 2, segments and #segments or 0 do
  for _, field in ipairs(cmsgpack.unpack(segments[i])) do
    past[#past + 1] = field
  end
end

-- Does what attempt() in journal.lua does, unless the call would fail or could be deferred.
local function admit(name, key, writes)
  if key and (type(key) ~= 'string' or match(key, '^keyway:')) or writes and read_only then
    return false
  elseif not key or acquire(key) then
    if writes then
      prepare_write(key)
    end
    return true
  end
  local is_held = false
  for i = 3, #past, 4 do
    is_held = is_held or past[i] == key
  end
  if key ~= hop.deadlocked_key and (hop.can_lock or not hop.wrote) and not (is_held and find(lower(name), 'push$')) then
    hop.wanted, hop.wanted_is_held = { key }, is_held
    suspend()
  end
end

local finished, result = run_directly(keys, args, past, {}, admit)
if finished or hop.suspended then
  hop.log, replies = direct_log, finished and { { result } } or {}
end
