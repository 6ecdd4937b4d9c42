-- Leaderboards: one sorted set each, the highest score first; of equal scores the one that was reached earlier.
--
-- A sorted set orders equal scores by name. So those who have the same score S stand a hair apart: the first at S itself, each
-- later one at the next number below the last. All of them are above S - 1, and rounding up gives S back. Numbers have 53
-- binary digits, and what S does not need is left for places: 8,000 million of them at a score of a million, 8 million at a
-- thousand million, 8,192 at 10^12. Only when they are used up do further ones share the last place, ordered by name.
-- No time is stored and none is read: the order in which the calls come is the order of the places.

-- The distance between two places. It is a power of two that fits every number between S - 1 and S.
local function gap(score)
  local _, digits = math.frexp(math.max(math.abs(score), math.abs(score - 1)))
  return math.ldexp(1, digits - 53)
end

-- Where somebody stands who reaches this score now: behind all who have it.
local function place_for(board, score)
  local above = ('(%.0f'):format(score - 1)
  local last = redis.call('ZRANGEBYSCORE', board, above, score, 'WITHSCORES', 'LIMIT', 0, 1)[2]
  if not last then return score end
  local place = tonumber(last) - gap(score)
  return place > score - 1 and place or last
end

local function score_of(board, member)
  local place = redis.call('ZSCORE', board, member)
  return place and math.ceil(tonumber(place))
end

local function standing(board, member, score)
  return { redis.call('ZREVRANK', board, member) + 1, score }
end

-- Who has that score already keeps the earlier place.
local function set(board, member, score, old)
  if score ~= old then redis.call('ZADD', board, place_for(board, score), member) end
  return standing(board, member, score)
end

-- Rows of rank, member and score from members with their places.
local function rows(list, first_rank)
  local out = {}
  for i = 1, #list, 2 do
    out[#out + 1] = { first_rank + #out, list[i], math.ceil(tonumber(list[i + 1])) }
  end
  return out
end

local function page(board, skip, count)
  return rows(redis.call('ZREVRANGE', board, skip, skip + count - 1, 'WITHSCORES'), skip + 1)
end

define('kw_board_set', 'board', 'member score:any', function(keys, member, score)
  return set(keys[1], member, score, score_of(keys[1], member))
end)

define('kw_board_best', 'board', 'member score:any', function(keys, member, score)
  local old = score_of(keys[1], member)
  return set(keys[1], member, math.max(score, old or score), old)
end)

define('kw_board_add', 'board', 'member points:any', function(keys, member, points)
  local old = score_of(keys[1], member)
  local score = (old or 0) + points
  if math.abs(score) > MOST then return refuse(('The score would be out of range. It must be from %.0f to %.0f.'):format(-MOST, MOST)) end
  return set(keys[1], member, score, old)
end)

define('kw_board_rank', 'board', 'member', function(keys, member)
  local score = score_of(keys[1], member)
  return score and standing(keys[1], member, score)
end, 'no-writes')

define('kw_board_top', 'board', 'count:1 [skip:0]', function(keys, count, skip)
  return page(keys[1], skip or 0, count)
end, 'no-writes')

-- The member is in the middle, but the page is full also near the ends of the board.
define('kw_board_around', 'board', 'member count:1', function(keys, member, count)
  local rank = redis.call('ZREVRANK', keys[1], member)
  if not rank then return false end
  local last_page = redis.call('ZCARD', keys[1]) - count
  return page(keys[1], math.max(0, math.min(rank - math.floor(count / 2), last_page)), count)
end, 'no-writes')

define('kw_board_range', 'board', 'low:any high:any count:1 [skip:0]', function(keys, low, high, count, skip)
  local above = ('(%.0f'):format(low - 1)
  local list = redis.call('ZREVRANGEBYSCORE', keys[1], high, above, 'WITHSCORES', 'LIMIT', skip or 0, count)
  return rows(list, list[1] and redis.call('ZREVRANK', keys[1], list[1]) + 1)
end, 'no-writes')
