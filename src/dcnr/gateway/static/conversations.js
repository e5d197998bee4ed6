// The conversations of the chat page, which stay in this browser's local storage, one item each.
import { useEffect, useState } from "./vendor/htm-preact.js";

function stored(prefix) {
  const items = Object.keys(localStorage).filter((name) => name.startsWith(prefix));
  return items.flatMap((name) => {
    try {
      const chat = JSON.parse(localStorage.getItem(name));
      return Array.isArray(chat.messages) ? [chat] : [];
    } catch {
      return [];
    }
  });
}

// A new conversation with the settings of `like`. A `temperature` of null is the model's own.
export const newChat = (like) => ({ id: `${Date.now()}-${Math.random().toString(36).slice(2)}`, model: "current", system: like?.system ?? "", temperature: like?.temperature ?? null, think: like?.think ?? false, messages: [] });

// Returns a person's conversations, the newest first, a function that saves one, one that deletes one, and whether the storage is full.
export function useConversations(person) {
  const prefix = `dcnr-chat/${person}/`;
  const [chats, setChats] = useState(() => stored(prefix));
  const [full, setFull] = useState(false);
  useEffect(() => {
    const reload = () => setChats(stored(prefix)); // Another tab has changed them.
    addEventListener("storage", reload);
    return () => removeEventListener("storage", reload);
  }, [prefix]);
  function save(chat) {
    const saved = { ...chat, at: Date.now() };
    setChats((old) => [saved, ...old.filter((one) => one.id !== chat.id)]);
    try {
      localStorage.setItem(prefix + chat.id, JSON.stringify(saved));
      setFull(false);
    } catch {
      setFull(true);
    }
  }
  function remove(id) {
    localStorage.removeItem(prefix + id);
    setChats((old) => old.filter((one) => one.id !== id));
  }
  return [[...chats].sort((a, b) => b.at - a.at), save, remove, full];
}
