-- Leaderboards. Each one is a sorted set, with the highest score first. Of two equal scores, the earlier one ranks higher.
--
-- A sorted set orders equal scores by name, so members with the same score S are stored at slightly different positions:
-- the first at S, and each later one a step below the previous one. All positions are above S - 1, so rounding up restores
-- S. A double has 53 bits, and those that S does not need distinguish the positions. There are about 8 billion positions
-- at a score of 1 million, 8 million at 1 billion, and 8,192 at 10^12. When the last one is taken, the members move up
-- into the positions of those who have left. If that is not possible, further members share the last position and are
-- ordered by name. No timestamps are involved: the order of the calls decides.

local MAX_MOVED_TIES = 8192 -- moving more would block the server for too long

-- Returns the distance between two positions: a power of two that is exact for every number between S - 1 and S.
local function position_step(score)
  local _, exponent = math.frexp(math.max(math.abs(score), math.abs(score - 1)))
  return math.ldexp(1, exponent - 53)
end

-- Returns the position of a member who reaches this score now, which is after all members who already have it.
local function next_position(board, score)
  local lower_bound = ('(%.0f'):format(score - 1)
  local lowest = redis.call('ZRANGEBYSCORE', board, lower_bound, score, 'WITHSCORES', 'LIMIT', 0, 1)[2]
  if not lowest then
    return score
  end
  local step = position_step(score)
  local position = tonumber(lowest) - step
  if position > score - 1 then
    return position
  end
  local ties = redis.call('ZCOUNT', board, lower_bound, score)
  local has_gaps = ties * step < 1
  if not has_gaps or ties > MAX_MOVED_TIES then
    return lowest
  end
  for i, member in ipairs(redis.call('ZREVRANGEBYSCORE', board, score, lower_bound)) do
    redis.call('ZADD', board, score - (i - 1) * step, member)
  end
  return score - ties * step
end

local function score_of(board, member)
  local position = redis.call('ZSCORE', board, member)
  return position and math.ceil(tonumber(position))
end

local function rank_and_score(board, member, score)
  return { redis.call('ZREVRANK', board, member) + 1, score }
end

-- A member who already has this score keeps the earlier position.
local function set_score(board, member, score, old_score)
  if score ~= old_score then
    redis.call('ZADD', board, next_position(board, score), member)
  end
  return rank_and_score(board, member, score)
end

-- Converts a list of members and their positions to rows of rank, member and score.
local function to_rows(entries, first_rank)
  local rows = {}
  for i = 1, #entries, 2 do
    rows[#rows + 1] = { first_rank + #rows, entries[i], math.ceil(tonumber(entries[i + 1])) }
  end
  return rows
end

local function read_page(board, skip, count)
  return to_rows(redis.call('ZREVRANGE', board, skip, skip + count - 1, 'WITHSCORES'), skip + 1)
end

define('kw_board_set', 'board', 'member score:any', function(keys, member, score)
  return set_score(keys[1], member, score, score_of(keys[1], member))
end)

define('kw_board_best', 'board', 'member score:any', function(keys, member, score)
  local old_score = score_of(keys[1], member)
  return set_score(keys[1], member, math.max(score, old_score or score), old_score)
end)

define('kw_board_add', 'board', 'member points:any', function(keys, member, points)
  local old_score = score_of(keys[1], member)
  local score = (old_score or 0) + points
  if math.abs(score) > MAX_INTEGER then
    return error_reply(('The score would be out of range. It must be from %.0f to %.0f.'):format(-MAX_INTEGER, MAX_INTEGER))
  end
  return set_score(keys[1], member, score, old_score)
end)

define('kw_board_rank', 'board', 'member', function(keys, member)
  local score = score_of(keys[1], member)
  return score and rank_and_score(keys[1], member, score)
end, 'no-writes')

define('kw_board_top', 'board', 'count:1 [skip:0]', function(keys, count, skip)
  return read_page(keys[1], skip or 0, count)
end, 'no-writes')

-- Centers the page on the member, but shifts it near either end of the board so that it stays full.
define('kw_board_around', 'board', 'member count:1', function(keys, member, count)
  local rank = redis.call('ZREVRANK', keys[1], member)
  if not rank then
    return false
  end
  local last_page_start = redis.call('ZCARD', keys[1]) - count
  return read_page(keys[1], math.max(0, math.min(rank - math.floor(count / 2), last_page_start)), count)
end, 'no-writes')

define('kw_board_range', 'board', 'low:any high:any count:1 [skip:0]', function(keys, low, high, count, skip)
  local lower_bound = ('(%.0f'):format(low - 1)
  local entries = redis.call('ZREVRANGEBYSCORE', keys[1], high, lower_bound, 'WITHSCORES', 'LIMIT', skip or 0, count)
  return to_rows(entries, entries[1] and redis.call('ZREVRANK', keys[1], entries[1]) + 1)
end, 'no-writes')
