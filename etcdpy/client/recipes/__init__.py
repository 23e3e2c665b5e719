"""Coordination built on keys, leases and watches: locks, elections, semaphores, queues and discovery.

    waiting_line        the wait queue behind most recipes: clients write keys and are served oldest first
    lock, election      `Lock` and `Election`; `lock_queue` writes their keys, one per lease
    leader_task         `client.while_leader`: a task that runs whenever this client leads
    semaphore           `Semaphore`; `unique_entry` writes its keys and those of queue workers, one per claim
    work_queue          `WorkQueue`: adding items, and listing and retrying dead letters
    queue_item          the worker's side: taking, completing and returning an item
    queue_keys          the stored keys of a queue, and the transactions that change them
    queue_retries       the retry delay, and the format of dead letters
    discovery           service registration and discovery
    transaction         `client.transact`: optimistic read-modify-write

The keys of a recipe are stored data, so their layout stays. Locks, elections and discovery use etcd's format.
"""
