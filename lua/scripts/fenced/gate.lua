-- The first command of a FENCED transaction. It replies OK if and only if the record lists the token afterward.
--
-- `seed` makes a new nonce unique. `holders` is empty, or it is what the metadata service replied after the proxy saw
-- `seen_nonce` in the record: "floor highest token token ... ".
--#include record

local key = KEYS[1]
local token, seed, seen_nonce, holders = unpack(ARGV, #ARGV - 3) -- the guard before them is a key only during a migration

-- A record is never extended. It is replaced before it can expire in the middle of a transaction.
local LIFETIME_MS, MARGIN_MS = 90000, 30000

-- This is not an argument, because SLOWLOG shows the beginning of each.
local SECRET = PROXY_SECRET

-- Tokens are below 2^53, so they compare exactly as numbers. They are stored as the strings that they arrived as.
local function new_view(floor, highest, tokens)
  return { floor = floor, highest = highest, tokens = tokens }
end

local function is_stale(view, candidate)
  local number = tonumber(candidate)
  return number < tonumber(view.floor) or (number <= tonumber(view.highest) and not contains_token(view.tokens, candidate))
end

local function larger(a, b)
  return tonumber(a) > tonumber(b) and a or b
end

-- Keeps the tokens that neither view knows to be stale. Replies can arrive in any order, and the result is the same.
local function merge(old, new)
  local kept, seen = {}, {}
  for candidate in string.gmatch(old.tokens .. new.tokens, '%d+') do
    if not seen[candidate] and not is_stale(old, candidate) and not is_stale(new, candidate) then
      seen[candidate] = true
      kept[#kept + 1] = candidate .. ' '
    end
  end
  return new_view(larger(old.floor, new.floor), larger(old.highest, new.highest), ' ' .. table.concat(kept))
end

local function write_record(nonce, view, expires_at)
  local body = table.concat({ nonce, view.floor, view.highest, view.tokens }, ':')
  local sum = checksum(key, expires_at, body)
  local written = redis.pcall('SET', key, sum .. ':' .. body, 'PXAT', expires_at)
  if written.ok then
    redis.pcall('KW.SEAL', SECRET, key, sum)
  end
  return written
end

-- See module/proxies/seals.h. A node without the module has no seals, and returns an error.
local function may_be_forged(sum)
  return redis.pcall('KW.SEALED', SECRET, key, sum) == 0
end

local record, expires_at, sum = read_record(key)
if record and (redis.call('PTTL', key) < MARGIN_MS or may_be_forged(sum)) then
  redis.pcall('DEL', key)
  record = read_record(key)
end
if contains_token(record, token) then
  return { ok = 'OK' }
end

local nonce, floor, highest, tokens = string.match(record or '', '^([%d.]+):(%d+):(%d+):([%d ]+)$')
if not nonce then
  local time = redis.call('TIME')
  local now_ms = time[1] * 1000 + math.floor(time[2] / 1000)
  nonce = seed .. '.' .. table.concat(time, '.')
  local written = write_record(nonce, new_view('0', '0', ' '), now_ms + LIFETIME_MS)
  return written.err and written or { err = 'UNVERIFIED ' .. nonce }
end

local view = new_view(floor, highest, tokens)
if nonce == seen_nonce and holders ~= '' then
  view = merge(view, new_view(string.match(holders, '^(%d+) (%d+)(.*)$')))
  -- Each version has its own expiry time, so that an earlier value fails the checksum if it is written back.
  local written = write_record(nonce, view, expires_at - 1)
  if written.err or contains_token(view.tokens, token) then
    return written
  end
end
return { err = is_stale(view, token) and 'STALETOKEN rejected' or 'UNVERIFIED ' .. nonce }
