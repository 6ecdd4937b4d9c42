-- Precedes a script that runs before the window is marked, when the module may still reject commands on its keys.
redis.pcall('KW.ENTER')
