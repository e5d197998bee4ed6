"""A process's home folder, with its lock, disk limit and logs; the clocks, sensors and throttling of its machine."""
