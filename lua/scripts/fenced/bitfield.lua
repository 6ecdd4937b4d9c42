-- Runs the BITFIELD in ARGV if the fencing token is valid, and rounds no field.
--#include check
--#include exact

-- Returns the digits of the integer that is nearly `rounded`, and whose lowest 32 bits are `low`.
local function digits_of(rounded, low)
  local high, sign = math.floor((rounded - low) / 2 ^ 32 + 0.5), ''
  if high < 0 then
    high, low, sign = -high - 1, 2 ^ 32 - low, '-'
  end
  local units = high * 967296 + low -- 2^32 is 4,294 million and 967,296
  return string.format('%s%.0f%06.0f', sign, high * 4294 + math.floor(units / 1e6), units % 1e6)
end

-- Adds a read of the lowest 32 bits to each operation on a wide field. Returns the command, and for each of the client's
-- operations the positions of its reply and of that read's. Returns nil if no field is wide, or the syntax is wrong.
local function widen_bitfield(args)
  local command, positions, replies, at = { args[1], args[2] }, {}, 0, 3
  local function add(...)
    for _, word in ipairs({ ... }) do
      command[#command + 1] = word
    end
    replies = replies + (string.upper((...)) == 'OVERFLOW' and 0 or 1)
    return replies
  end
  while args[at] do
    local operation = string.upper(args[at])
    local length = ({ GET = 3, SET = 4, INCRBY = 4, OVERFLOW = 2 })[operation]
    if not length or not args[at + length - 1] then
      return nil
    end
    local bits = length > 2 and tonumber(string.match(args[at + 1], '^[iu](%d+)$')) or 0
    local is_index, offset = string.match(bits > 53 and bits <= 64 and args[at + 2] or '', '^(#?)(%d+)$')
    local low_at = offset and string.format('%.0f', offset * (is_index == '#' and bits or 1) + bits - 32)
    local low = low_at and operation ~= 'INCRBY' and add('GET', 'u32', low_at)
    local reply = add(unpack(args, at, at + length - 1))
    low = low or low_at and add('GET', 'u32', low_at)
    positions[#positions + 1] = length > 2 and { reply = reply, low = low } or nil
    at = at + length
  end
  return replies > #positions and command or nil, positions
end

local command, positions = widen_bitfield(ARGV)
local replies = redis.pcall(unpack(command or ARGV))
if not command or replies.err then
  return replies
end

local words = {}
for i, position in ipairs(positions) do
  local number = replies[position.reply]
  if is_rounded(number) then
    words[i] = digits_of(number, replies[position.low])
  else
    words[i] = number and string.format('%.0f', number) or 'nil'
  end
end
return exact_list(words)
