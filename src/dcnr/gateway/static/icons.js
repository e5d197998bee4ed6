// The pages' line icons. They are decoration: their buttons have labels.

import { html } from "./vendor/htm-preact.js";

const PATHS = {
  menu: "M4,6h16M4,12h16M4,18h16",
  chats: "M4,4h12v9H9l-5,3zM19,9h2v12l-4,-3h-7v-2",
  plus: "M12,5v14M5,12h14",
};

export const Icon = ({ name }) =>
  html`<svg class="icon" viewBox="0 0 24 24" aria-hidden="true"><path d=${PATHS[name]} /></svg>`;
